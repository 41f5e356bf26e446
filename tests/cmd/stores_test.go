package cmd_test

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"

	_ "github.com/go-dlm/dlm/backends/consullock"
	_ "github.com/go-dlm/dlm/backends/etcdlock"
	_ "github.com/go-dlm/dlm/backends/kubelock/kubeurl"
	_ "github.com/go-dlm/dlm/backends/mysqllock"
	_ "github.com/go-dlm/dlm/backends/pglock"
	_ "github.com/go-dlm/dlm/backends/redislock"
	_ "github.com/go-dlm/dlm/backends/sqlitelock"
	_ "github.com/go-dlm/dlm/backends/zklock"
)

// The scenarios of one store share its server and use different keys.
func TestEveryStore(t *testing.T) {
	// Start the servers one at a time, before the parallel tests compete for the CPU.
	urls := rig.StartStores(t)
	t.Parallel()
	t.Run("renewals", func(t *testing.T) { outlastRenewals(t, urls) })
	t.Run("renewed handles", func(t *testing.T) { testRenewedHandles(t, urls) })
	t.Run("slow", func(t *testing.T) { outlastSlowStores(t, urls) })
	for name, url := range urls {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := store{url: rig.PatientURL(url)}
			s.sessions = hasSessions(name)
			s.run(t, 0, "run", "first", "true")
			for name, scenario := range map[string]func(*testing.T, store){
				"commands": testCommands, "min-hold": testMinHold, "min-hold ends": testMinHoldEnds, "handles": testHandles,
				"library": testLibrary, "resize": testResize,
			} {
				t.Run(name, func(t *testing.T) {
					t.Parallel()
					scenario(t, s)
				})
			}
		})
	}
}

// hasSessions reports whether the locks of the store with this name end with their process.
func hasSessions(name string) bool {
	return slices.Contains([]string{"etcd", "zookeeper", "consul", "postgres-advisory"}, name)
}

func testMinHold(t *testing.T, s store) {
	args := []string{"run", "--no-wait", "--min-hold", "59", "tick", "--", "echo", "ran"} // within a quorum's max_ttl
	first := s.start(t, args...)
	first.line()
	if s.sessions {
		first.says("keeping the lock on tick")
	} else {
		first.expect(0)
	}
	if out := s.run(t, 75, args...) + s.run(t, 75, args...); out != "" {
		t.Errorf("the job ran again: %q", out)
	}
	if s.sessions {
		first.signal(syscall.SIGTERM)
		first.says("before --min-hold")
		first.expect(0)
	}
}

// A hold that is shorter than the TTL ends neither early nor with the TTL.
func testMinHoldEnds(t *testing.T, s store) {
	began := time.Now()
	p := s.start(t, "run", "-w", "1m", "--ttl", "1m", "--min-hold", "2", "short", "true")
	p.expect(0)
	if msg := p.said.String(); msg != "" && !s.sessions && !strings.Contains(s.url, "+quorum") {
		t.Errorf("dlm did not leave the hold to the store: %s", msg)
	}
	s.run(t, 0, "run", "-w", "40", "short", "true")
	if took := time.Since(began); took < 2*time.Second {
		t.Errorf("the key was free after %v", took)
	}
}

func testHandles(t *testing.T, s store) {
	if s.sessions {
		s.fails(t, 64, "does not support handles", "acquire", "steps")
		return
	}
	handle := s.run(t, 0, "acquire", "steps")
	s.run(t, 75, "acquire", "-n", "steps")
	s.run(t, 0, "extend", handle)
	s.run(t, 0, "extend", "--ttl", "1m", handle)
	if i := s.get(t, "steps"); len(i.Holders) != 1 || i.Holders[0].Remaining <= 30_000 {
		t.Errorf("not extended: %+v", i)
	}
	waiter := s.start(t, "acquire", "--json", "steps")
	waiter.says("waiting for")
	s.run(t, 0, "release", handle)
	var next struct{ Handle, Token string }
	if err := json.Unmarshal([]byte(waiter.line()), &next); err != nil {
		t.Fatal(err)
	}
	waiter.expect(0)
	s.fails(t, 79, "is not held", "extend", handle)
	s.fails(t, 79, "is not held", "release", handle)
	s.heldWith(t, "steps", next.Token)
	s.run(t, 0, "release", next.Handle)
}

// A Go program and the command share locks, also if the URL was pasted with debris.
func testLibrary(t *testing.T, s store) {
	f := rig.Fixture{T: t}
	backend, err := dlmurl.OpenBackend(f.Ctx(), `"`+s.url+"\" \r\n")
	f.Must(err)
	m := f.Manage(backend, nil)
	s.heldWith(t, "library", strconv.FormatInt(f.Acquire(m, "library", time.Minute).Token, 10))
	f.Must(m.Close(f.Ctx()))
	f.Must(backend.Close())
	s.fails(t, 75, "deadlock", "run", "library", "--", binary, patient, "run", "library", "true")
}

func testCommands(t *testing.T, s store) {
	watch := s.start(t, "watch", "--interval", "50ms", "k")
	// What a quorum shows while its servers have not all heard is passed over.
	sees := func(texts ...string) {
		t.Helper()
		for line := ""; slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(line, text) }); {
			line = watch.line()
		}
	}
	sees("k free; 0 waiting")

	first, token := s.hold(t, "k")
	sees("held by", token, "0 waiting")
	if i := s.get(t, "k"); len(i.Holders) != 1 || i.Holders[0].Token != token ||
		!strings.Contains(i.Holders[0].Owner, ":"+strconv.Itoa(first.Process.Pid)+"/") {
		t.Errorf("get says %+v, want token %s of process %d", i, token, first.Process.Pid)
	}
	if out := s.run(t, 0, "ls"); !strings.Contains(out, "\nk ") || !strings.Contains(out, token) {
		t.Errorf("ls says %s", out)
	}
	s.run(t, 75, "run", "--no-wait", "k", "--", "true")

	second := s.queue(t, "k")
	sees("held by", token, "1 waiting")
	first.let()
	next := second.line()
	sees("held by", next, "0 waiting")
	if a, b := number(t, token), number(t, next); b <= a {
		t.Errorf("token %d follows %d", b, a)
	}

	if out := s.run(t, 0, "release", "--force", "--json", "k", "--token", next); !strings.Contains(out, next) {
		t.Errorf("release says %s", out)
	}
	sees("k free; 0 waiting")
	if longtest.Pick(true, false) {
		second.stdin.Close() // the release then finds the loss, 10s before a renewal would
	}
	second.expect(79)
	s.run(t, 1, "release", "--force", "k")
	s.run(t, 0, "doctor")

	watch.signal(syscall.SIGTERM)
	watch.expect(143)
}

func number(t *testing.T, text string) int64 {
	t.Helper()
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return n
}
