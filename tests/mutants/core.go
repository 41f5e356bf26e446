package main

// coreMutants are bugs in the life of a lock: deadlines, renewal, waiting and release.
var coreMutants = []mutant{}
