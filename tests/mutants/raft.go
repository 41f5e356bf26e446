package main

// raftMutants are bugs in the Raft cluster.
var raftMutants = []mutant{}
