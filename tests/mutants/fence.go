package main

// fenceMutants are bugs in the token checks and in admission control.
var fenceMutants = []mutant{}
