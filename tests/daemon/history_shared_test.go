package daemon_test

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// The lock of a standby protects no work, so its expiry must not raise an alert.
func TestDeadStandbyIsNoExpiredHold(t *testing.T) {
	t.Parallel()
	n := serve(t).ready()
	b := dial(t, nil, n.addr)
	// The standby's lease ends first.
	for _, key := range []string{"+standby", "plain"} {
		_, err := b.Acquire(t.Context(), driver.Request{Key: key, Owner: "web" + key + "/1", TTL: time.Second, Limit: 1})
		must(t, err)
	}
	n.stderr.Await(t, `key=plain .* outcome=expired`)
	if count := n.metric(expiredHolds); count != 1 {
		t.Errorf("%v holds are counted as expired, want only the plain one", count)
	}
}

// A cluster records all its holds in a journal. Another store is given the same one, after
// a hold that nothing has recorded.
func TestJournalOfTwoStores(t *testing.T) {
	t.Parallel()
	journal := filepath.Join(t.TempDir(), "history.db")
	named := "DLM_JOURNAL=" + journal
	cluster := urlOf(serve(t, "--journal", journal).ready())
	cli(t, cluster)("run", "first", "--", "true").wait(0)

	sqlite := func(t *testing.T) string { return "sqlite://" + filepath.Join(t.TempDir(), "locks.db") }
	// Each case returns a store, and a function that returns its URL for reading the history.
	direct := func(url string) (string, func() string) { return url, func() string { return url } }
	restarted := func(t *testing.T, args ...string) (string, func() string) {
		n := serve(t, append(args, "--journal=off")...).ready()
		return urlOf(n), func() string {
			n.signal(syscall.SIGTERM).wait(0)
			return urlOf(serve(t, append(args, "--journal", journal)...).ready())
		}
	}
	for name, start := range map[string]func(*testing.T) (string, func() string){
		"sqlite": func(t *testing.T) (string, func() string) { return direct(sqlite(t)) },
		"redis": func(t *testing.T) (string, func() string) {
			return direct("redis://" + servers.StartRedis(t, nil).Addr())
		},
		"cluster without a journal": func(t *testing.T) (string, func() string) { return direct(urlOf(serve(t, "--journal=off").ready())) },
		"cluster with its own":      func(t *testing.T) (string, func() string) { return direct(urlOf(serve(t).ready())) },
		"daemon over a store":       func(t *testing.T) (string, func() string) { return restarted(t, "--store", sqlite(t)) },
		"second cluster":            func(t *testing.T) (string, func() string) { return restarted(t, "--data-dir", t.TempDir()) },
	} {
		t.Run(name, func(t *testing.T) {
			store, reopen := start(t)
			key, run := strings.ReplaceAll(name, " ", "-"), cli(t, store, "DLM_JOURNAL=off")
			handle := run("acquire", "--ttl=1h", key).wait(0)
			at := "--at=" + time.Now().Format(time.RFC3339Nano)
			run("release", handle).wait(0)

			store = reopen()
			readers := [][]string{{named}}
			if name == "daemon over a store" || name == "second cluster" {
				readers = append(readers, nil) // through the daemon, which has the journal now
			}
			for _, env := range readers {
				if out := cli(t, store, env...)("history", key, at).wait(0); strings.Contains(out, "Nobody held") {
					t.Errorf("with %q the history is:\n%s", env, out)
				}
			}
			cli(t, cluster)("history", "free", at).wait(0, "Nobody held")
			cli(t, cluster, named)("history", "free", at).wait(0, "Nobody held")
		})
	}
}
