package main

// daemonMutants are bugs in the daemon's authentication and authorisation.
var daemonMutants = []mutant{}
