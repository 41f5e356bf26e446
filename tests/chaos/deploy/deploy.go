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
	// DLMURL is dlm's URL of the store. It is set only if URLs are those of another library.
	DLMURL string
	// Leader returns the leader or primary. Among several, choice selects one.
	Leader func(choice int) Node
	// Settle waits until the store could lose any node.
	Settle func()

	// Followers returns the replicas of Leader(choice). It is nil if those are all other nodes.
	Followers func(choice int) []Node

	// The remaining functions are nil where they do not apply. Each returns a
	// function that completes or undoes the change.

	// Promote replaces a failed primary, in a store that does not do so itself.
	Promote func() (rejoin func())
	// Switchover replaces a healthy primary.
	Switchover func(choice int) (finish func())
	// Migrate starts to move slots that are in use.
	Migrate func(choice int) (finish func())
	// Refuse makes the store refuse the clients' credentials.
	Refuse func() (accept func())
	// LockRows locks the rows of some held keys in an open transaction.
	LockRows func(choice int) (unlock func())
	// LockTable locks the table of holders in an open transaction.
	LockTable func() (unlock func())
	// CancelCommits keeps cancelling the commits that wait for a standby.
	CancelCommits func() (stop func())
}

// The clients' credentials. A store that refuses them expects otherPassword.
const (
	user          = "app"
	password      = "chaos-password"
	otherPassword = "rotated-password"
)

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

func addrs[N Node](nodes ...N) []string {
	list := make([]string, len(nodes))
	for i, n := range nodes {
		list[i] = n.Addr()
	}
	return list
}

func storeURL[N Node](scheme string, nodes ...N) string {
	return scheme + "://" + strings.Join(addrs(nodes...), ",")
}

// loginURL is storeURL with the clients' user and password.
func loginURL[N Node](scheme string, nodes ...N) string {
	return withUserinfo(storeURL(scheme, nodes...), user+":"+password)
}

func withUserinfo(url, userinfo string) string {
	return strings.Replace(url, "://", "://"+userinfo+"@", 1)
}

// stepTimeout bounds a request of the harness to a store.
const stepTimeout = 6 * TTL

func waitReady[N interface{ WaitReady() }](nodes ...N) {
	for _, n := range nodes {
		n.WaitReady()
	}
}
