//go:build compat

// Package compat_test runs the released command and the current one on the same
// store. Run it with `make compat`, which builds both.
package compat_test

import (
	"flag"
	"testing"

	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

var (
	oldBinary = flag.String("old", "", "the released dlm command")
	newBinary = flag.String("new", "", "the current dlm command")
)

func TestReleaseBesideCurrent(t *testing.T) {
	if *oldBinary == "" || *newBinary == "" {
		t.Fatal("-old and -new are required; run make compat")
	}
	for _, kind := range rig.Stores {
		t.Run(kind.Name+"/created by the release", func(t *testing.T) {
			url := rig.PatientURL(kind.Start(t).URL)
			alternate(t, command{*oldBinary, url}, command{*newBinary, url})
		})
		t.Run(kind.Name+"/created by the current version", func(t *testing.T) {
			url := rig.PatientURL(kind.Start(t).URL)
			alternate(t, command{*newBinary, url}, command{*oldBinary, url})
		})
	}
}

// alternate passes one lock back and forth between two commands, first through
// the queue and then while it is free. Command a initializes the store.
func alternate(t *testing.T, a, b command) {
	var last int64
	awaitGrant := func(j *job) {
		t.Helper()
		token := j.token(t)
		if token <= last {
			t.Fatalf("%s got token %d after %d", j.cmd.Path, token, last)
		}
		last = token
	}
	holder := a.start(t)
	awaitGrant(holder)
	for _, next := range []command{b, a, b} {
		next.expectHeld(t)
		waiter := next.start(t)
		for _, observer := range []command{a, b} {
			servers.Until(t, observer.binary+" sees the holder and one waiter", func() bool {
				info := observer.get(t)
				return len(info.Waiters) == 1 && len(info.Holders) == 1 && info.Holders[0].Token == last
			})
		}
		waiter.expectWaiting(t)
		holder.finish(t)
		awaitGrant(waiter)
		holder = waiter
	}
	holder.finish(t)
	for _, next := range []command{a, b, a} {
		j := next.start(t)
		awaitGrant(j)
		j.finish(t)
	}
}
