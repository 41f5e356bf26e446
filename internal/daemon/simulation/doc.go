// Package simulation has only tests. They run real Raft nodes, API servers and Go clients
// with TLS in virtual time, to show what overload does to them.
//
// The network is in memory. Each node has a modelled CPU that serves its connections in
// order of arrival, and charges for handshakes, pings, requests and bytes. A simulated client
// can stand for many real ones, and is charged accordingly.
//
// The model leaves out the cost of Raft and of forwarding, so overload causes no elections.
// It also leaves out the clients' CPU and the garbage collector. Time is exact, but the
// scheduler and the jitter are not seeded, so a run cannot be replayed.
package simulation
