package main

// commandMutants are bugs in the command.
var commandMutants = []mutant{}
