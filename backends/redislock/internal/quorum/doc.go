// Package quorum implements redislock.Quorum: Redlock with fencing tokens and a queue.
//
// Every call is a round (round.go): all nodes get a request, and the call returns when a
// majority has decided it. The slower nodes finish in the background. The requests of one
// acquisition run in order on each node (owners.go), so a rollback or release never
// overtakes the vote that it undoes.
package quorum
