//go:build compat

// Package compat_test runs each released command and the current one on the same
// store. Run it with `make compat`, which builds them.
package compat_test

import (
	"flag"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

var (
	oldBinaries []string
	oldSources  []string
	newBinary   string
)

func TestMain(m *testing.M) {
	flag.Func("old", "a released dlm command; may be repeated", func(path string) error {
		oldBinaries = append(oldBinaries, path)
		return nil
	})
	flag.Func("source", "the source tree of a release; may be repeated", func(path string) error {
		oldSources = append(oldSources, path)
		return nil
	})
	dir, err := os.MkdirTemp("", "dlm-compat-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	if newBinary, err = servers.BuildDLM(dir); err != nil {
		log.Panic(err)
	}
	m.Run()
}

// forEachRelease runs a test for released commands in parallel.
func forEachRelease(t *testing.T, releases []string, test func(t *testing.T, old string)) {
	if len(releases) == 0 {
		t.Fatal("-old is required; run make compat")
	}
	t.Parallel()
	for _, old := range releases {
		t.Run(filepath.Base(old), func(t *testing.T) {
			t.Parallel()
			test(t, old)
		})
	}
}

func TestReleaseBesideCurrent(t *testing.T) {
	forEachRelease(t, oldBinaries, func(t *testing.T, old string) {
		for _, kind := range append(slices.Clone(rig.Stores), redisCluster) {
			if (kind.Name == "mysql" || kind.Name == "kubernetes") && !isRecent(old) {
				continue
			}
			t.Run(kind.Name+"/created by the release", func(t *testing.T) {
				url := rig.PatientURL(kind.Start(t).URL)
				alternate(t, command{old, url}, command{newBinary, url}, 0)
				if slices.Contains(recordStores, kind.Name) && isRecent(old) {
					passRecords(t, command{old, url}, command{newBinary, url})
				}
			})
			// Starting servers takes most of the time, so the gate goes back only one release.
			if !longtest.Enabled && old != oldBinaries[len(oldBinaries)-1] {
				continue
			}
			t.Run(kind.Name+"/created by the current version", func(t *testing.T) {
				url := rig.PatientURL(kind.Start(t).URL)
				alternate(t, command{newBinary, url}, command{old, url}, 0)
				if slices.Contains(recordStores, kind.Name) && isRecent(old) {
					passRecords(t, command{newBinary, url}, command{old, url})
				}
			})
		}
	})
}

// In a cluster, both versions must also agree on the slots of a lock's keys.
var redisCluster = rig.StoreKind{Name: "redis-cluster", Start: func(tb testing.TB) rig.Store {
	return rig.Store{URL: "redis+cluster://" + strings.Join(servers.StartCluster(tb, 3, 0).Addrs(), ",")}
}}

// alternate passes one lock back and forth between two commands, first through
// the queue and then while it is free. Command a initializes the store.
// Tokens must be above last. It returns the highest one.
func alternate(t *testing.T, a, b command, last int64) int64 {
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
	return last
}
