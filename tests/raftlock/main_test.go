// Package raftlock_test tests clusters of real "dlm serve" processes.
package raftlock_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/tests/servers"
)

// program is the dlm command.
var program string

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "dlm-raft-")
	if err == nil {
		program, err = servers.BuildDLM(dir)
	}
	code := 1
	if err == nil {
		code = m.Run()
	} else {
		fmt.Fprintln(os.Stderr, err)
	}
	os.RemoveAll(dir)
	os.Exit(code)
}

// connect returns a backend whose calls outlast a stall.
func connect(t *testing.T, nodes ...*servers.DLM) *remotelock.Backend {
	t.Helper()
	return connectWith(t, &remotelock.Options{Timeout: 30 * time.Second}, nodes)
}

func connectWith(t *testing.T, opts *remotelock.Options, nodes []*servers.DLM) *remotelock.Backend {
	t.Helper()
	b, err := remotelock.New(t.Context(), servers.DLMAddrs(nodes), opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

// chaosDuration returns DLM_TEST_CHAOS, or the fallback.
func chaosDuration(t *testing.T, fallback time.Duration) time.Duration {
	text := os.Getenv("DLM_TEST_CHAOS")
	if text == "" {
		return fallback
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		t.Fatalf("DLM_TEST_CHAOS: %v", err)
	}
	return d
}
