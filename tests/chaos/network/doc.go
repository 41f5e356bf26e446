// Package network drops and delays packets between processes on 127.0.0.1. It
// needs Linux and root, and works only in a network namespace made by [Isolate].
//
// Each process runs under a group ID of its own, its [Host]. nftables marks a
// connection with the group that opened it, and the destination port identifies
// the other end. Packets to delay are routed through a TUN device, because not
// every kernel has netem.
package network
