package main

// storeMutants are bugs in the backends and their scripts.
var storeMutants = []mutant{}
