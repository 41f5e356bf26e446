//go:build linux

// Package deploy starts replicated stores with production settings for chaos runs.
package deploy

import (
	"strings"

	"github.com/go-dlm/dlm/tests/chaos/network"
)

// Node is a server process.
type Node interface {
	Addr() string
	Port() int
	Alive() bool
	Kill()
	BeginShutdown() error
	Restart()
	Pause()
	Resume()
}

// Deployment is a running store.
type Deployment struct {
	// Nodes hold the data.
	Nodes []Node
	// Gateways are proxies, client agents or sentinels.
	Gateways []Node
	// URLs are given to the clients in turn. The first reaches all nodes.
	URLs []string
	// Leader returns the leader or primary. Among several, choice selects one.
	Leader func(choice int) Node
	// Settle waits until the store could lose any node.
	Settle func()

	// The remaining functions are nil where they do not apply. Each returns a
	// function that completes the change.

	// Promote replaces a failed primary, in a store that does not do so itself.
	Promote func() (rejoin func())
	// Switchover replaces a healthy primary.
	Switchover func(choice int) (finish func())
	// Migrate starts to move slots that are in use.
	Migrate func(choice int) (finish func())
}

// Hosts returns the network hosts of nodes.
func Hosts(nodes ...Node) []network.Host {
	hosts := make([]network.Host, len(nodes))
	for i, n := range nodes {
		hosts[i] = network.Host(n.Port())
	}
	return hosts
}

func asNodes[N Node](list ...N) []Node {
	nodes := make([]Node, len(list))
	for i, n := range list {
		nodes[i] = n
	}
	return nodes
}

func storeURL[N Node](scheme string, nodes ...N) string {
	addrs := make([]string, len(nodes))
	for i, n := range nodes {
		addrs[i] = n.Addr()
	}
	return scheme + "://" + strings.Join(addrs, ",")
}

func waitReady[N interface{ WaitReady() }](nodes ...N) {
	for _, n := range nodes {
		n.WaitReady()
	}
}
