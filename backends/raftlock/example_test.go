package raftlock_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock"
)

// A standalone node needs only a directory.
func Example() {
	dir, err := os.MkdirTemp("", "raftlock")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	node, err := raftlock.Start(raftlock.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	ctx := context.Background()
	if err := node.WaitReady(ctx); err != nil {
		log.Fatal(err)
	}

	manager, err := raftlock.NewLockManager(node, nil, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer manager.Close(ctx)
	lock, err := manager.AcquireLock(ctx, "invoices", 30*time.Second)
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)
	fmt.Println("holding", lock.Key)
	// Output: holding invoices
}

// Each of three programs starts one node, with the same list of peers.
//
//lint:ignore testableexamples it needs certificates and two other nodes
func ExampleStart() {
	peerTLS, err := raftlock.LoadPeerTLS("peer.crt", "peer.key", "ca.crt")
	if err != nil {
		log.Fatal(err)
	}
	node, err := raftlock.Start(raftlock.Config{
		Dir:       "/var/lib/app/locks",
		Listen:    ":7421",
		Advertise: "a.example:7421",
		Peers:     []string{"a.example:7421", "b.example:7421", "c.example:7421"},
		TLS:       peerTLS,
	})
	if err != nil {
		log.Fatal(err)
	}
	<-node.Done()
	log.Print(node.Err())
}
