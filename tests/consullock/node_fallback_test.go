package consullock_test

import (
	"bytes"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

const nodeRule = `node "dlm-locks" { policy = "write" }`

// nodeOf returns the node of the session that holds a key.
func (r *fixture) nodeOf(key string) string {
	r.Helper()
	return r.sessionOf(r.tickets(key)[0]).Node
}

// The test replaces the default logger, so it is not parallel.
func TestAgentNodeIsReported(t *testing.T) {
	r := newFixture(t, servers.StartConsulCluster(t, 1, &servers.ConsulConfig{ACL: true}))
	s := r.server()
	var logged bytes.Buffer
	defer log.SetOutput(os.Stderr)
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&logged, nil)))

	b := r.open(nil, via(s.NewToken(keyRule+sessionRule), s))
	r.Granted(b, driver.Request{Key: "a", Owner: "a", TTL: time.Minute, Limit: 1})
	r.Granted(b, driver.Request{Key: "b", Owner: "a", TTL: time.Hour, Limit: 1})
	finding := r.Finding(b, "node")
	if finding.Severity != driver.SeverityCritical || !strings.Contains(finding.Fix, nodeRule) {
		t.Errorf("finding = %+v, want a critical one with the rule for the node", finding)
	}

	_, err := r.open(nil, via(s.NewToken(keyRule), s)).Acquire(r.Ctx(), driver.Request{Key: "c", Owner: "a", TTL: time.Minute, Limit: 1})
	_, advice, _ := strings.Cut(fmt.Sprint(err), "the token needs ")
	advised := r.open(nil, via(s.NewToken(advice[:strings.LastIndex(advice, "}")+1]), s))
	r.Granted(advised, driver.Request{Key: "c", Owner: "a", TTL: time.Minute, Limit: 1})
	if node := r.nodeOf("c"); node != "dlm-locks" {
		t.Errorf("the policy in %q gives a session on node %q", err, node)
	}
	if text := logged.String(); strings.Count(text, "level=WARN") != 1 || !strings.Contains(text, `node \"dlm-locks\"`) {
		t.Errorf("log = %q, want one warning with the rule for the node", text)
	}
}

// The holder is cut off, its session ends with its node, and the server restarts
// from a snapshot, which has no lock-delays.
func TestServerForgetsLockDelay(t *testing.T) {
	t.Parallel()
	const ttl = time.Minute
	r := newFixture(t, servers.StartConsulCluster(t, 1, &servers.ConsulConfig{ACL: true}))
	s := r.server()
	limited := via(s.NewToken(keyRule+fmt.Sprintf(`session %q { policy = "write" }`, s.Node())), s)
	holder := r.open(nil, limited)
	reqs := []driver.Request{{Key: "exclusive", Limit: 1}, {Key: "shared", Limit: 1, Mode: driver.Shared}}
	deadline := time.Now().Add(ttl)
	for _, req := range reqs {
		req.Owner, req.TTL = "a", ttl
		r.Granted(holder, req)
	}
	r.Must(holder.Close())
	r.destroy(r.tickets("shared")[0].Session)
	s.Ask(http.MethodGet, "/v1/snapshot", "")
	s.Kill()
	s.Restart()

	for _, other := range []*dlm.Manager{r.manager(nil, limited), r.manager(nil)} {
		r.Release(r.Acquire(other, "unrelated", ttl)) // a new client cleans up after dead ones
		for _, req := range reqs {
			if _, err := other.TryLock(r.Ctx(), req.Key, ttl); err == nil && time.Now().Before(deadline) {
				t.Errorf("key %q was granted %v before its holder's deadline", req.Key, time.Until(deadline))
			}
		}
	}
}

func TestTokenGainsNodeRule(t *testing.T) {
	t.Parallel()
	const ttl = 2 * time.Second
	r := newFixture(t, servers.StartConsulCluster(t, 1, &servers.ConsulConfig{ACL: true}))
	s := r.server()
	secret := s.NewToken(keyRule + sessionRule)
	b := r.open(nil, via(secret, s), shortSessions)
	req := driver.Request{Key: "held", Owner: "a", TTL: ttl, Limit: 1}
	r.Granted(b, req)
	if node := r.nodeOf("held"); node != s.Node() {
		t.Fatalf("the session is on node %q, want the agent's", node)
	}
	s.SetRules(secret, keyRule+sessionRule+nodeRule)
	r.Until("the held lock has moved to dlm-locks", func() bool {
		r.Granted(b, req)
		return r.nodeOf("held") == "dlm-locks"
	})
	r.Granted(b, driver.Request{Key: "new", Owner: "a", TTL: ttl, Limit: 1})
	if node := r.nodeOf("new"); node != "dlm-locks" {
		t.Errorf("a new lock is on node %q", node)
	}
}

// A lease of an hour must not move to a session whose lock-delay is a minute.
func TestTokenLosesNodeRule(t *testing.T) {
	t.Parallel()
	r := newFixture(t, servers.StartConsulCluster(t, 1, &servers.ConsulConfig{ACL: true}))
	s := r.server()
	secret := s.NewToken(keyRule + sessionRule + nodeRule)
	b := r.open(nil, via(secret, s))
	lease := r.Granted(b, driver.Request{Key: "k", Owner: "a", TTL: time.Hour, Limit: 1})
	s.SetRules(secret, keyRule+fmt.Sprintf(`session %q { policy = "write" }`, s.Node()))
	lease.TTL = 2 * time.Hour
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(r.Ctx(), batch)
	r.Must(batch[0].Err)
	if node, left := r.nodeOf("k"), batch[0].Lease.TTL-batch[0].Lease.Age; node != "dlm-locks" || left > time.Hour {
		t.Errorf("the lock is on node %q with %v left, want dlm-locks and at most the old session's hour", node, left)
	}
}
