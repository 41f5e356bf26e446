package main

// patternMutants are bugs in elections and the other patterns.
var patternMutants = []mutant{}
