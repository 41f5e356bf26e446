package consullock_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// fixture is a test with its own prefix on a cluster.
type fixture struct {
	rig.Fixture
	list   []*servers.Consul
	prefix string
}

func newFixture(t *testing.T, list []*servers.Consul) *fixture {
	return &fixture{Fixture: rig.Fixture{T: t}, list: list, prefix: newPrefix()}
}

func newPrefix() string { return rig.Namespace() + "/" }

// shortSessions is for a backend whose sessions a test waits to see end.
func shortSessions(_ *consullock.Config, o *consullock.Options) { o.MinSessionTTL = unit }

// closeManager closes m, which must leave no key. Close gives up on a session after
// one second; if it took that long, the session may have to expire.
func (r *fixture) closeManager(m *dlm.Manager) {
	r.Helper()
	start := time.Now()
	r.Must(m.Close(r.Ctx()))
	if time.Since(start) >= time.Second {
		r.Until("the session has ended", func() bool { return len(r.keys("=s/")) == 0 })
	}
	if left := r.keys(""); len(left) > 0 {
		r.Errorf("left behind: %+v", left)
	}
}

// open opens a backend of its own.
func (r *fixture) open(cut *rig.Network, change ...func(*consullock.Config, *consullock.Options)) *consullock.Backend {
	r.Helper()
	cfg := config(r.list, cut)
	opts := &consullock.Options{Prefix: r.prefix}
	for _, c := range change {
		c(cfg, opts)
	}
	b, err := consullock.Open(cfg, opts)
	if err != nil {
		r.Fatal(err)
	}
	r.Cleanup(func() { b.Close() })
	return b
}

// manager opens a manager over a backend of its own.
func (r *fixture) manager(cut *rig.Network, change ...func(*consullock.Config, *consullock.Options)) *dlm.Manager {
	r.Helper()
	return r.Manage(r.open(cut, change...), nil)
}

// queue has a manager wait for a key, and returns when its ticket is there.
func (r *fixture) queue(m *dlm.Manager, key string, ttl time.Duration) <-chan *dlm.Lock {
	r.Helper()
	return r.Enqueue(m, key, ttl, func() int { return len(r.tickets(key)) })
}

// ticket is what a key in Consul tells.
type ticket struct {
	Key, Session string
	CreateIndex  int64
}

// server returns a running server.
func (r *fixture) server() *servers.Consul {
	if len(r.list) == 1 {
		return r.list[0]
	}
	return servers.ConsulLeader(r, r.list)
}

// keys are all keys that begin with a name.
func (r *fixture) keys(name string) []ticket {
	r.Helper()
	// The list is in vain unless something is there: the server says 404 then.
	var list []ticket
	txn := fmt.Sprintf(`[{"KV":{"Verb":"get-tree","Key":%q}}]`, r.prefix+name)
	var out struct{ Results []struct{ KV ticket } }
	if err := json.Unmarshal([]byte(r.server().Ask(http.MethodPut, "/v1/txn", txn)), &out); err != nil {
		r.Fatal(err)
	}
	for _, result := range out.Results {
		list = append(list, result.KV)
	}
	slices.SortFunc(list, func(a, b ticket) int { return int(a.CreateIndex - b.CreateIndex) })
	return list
}

// tickets are those of a lock, in the order of their creation.
func (r *fixture) tickets(key string) []ticket {
	r.Helper()
	return slices.DeleteFunc(r.keys(key+"/"), func(t ticket) bool { return t.Session == "" || strings.HasSuffix(t.Key, "/delay") })
}

// session is what Consul stores about a session.
type session struct {
	Node, TTL string
	LockDelay time.Duration
}

func (r *fixture) sessionOf(t ticket) session {
	r.Helper()
	var list []session
	r.Must(json.Unmarshal([]byte(r.server().Ask(http.MethodGet, "/v1/session/info/"+t.Session, "")), &list))
	if len(list) != 1 {
		r.Fatalf("the session of %q has ended", t.Key)
	}
	return list[0]
}

func (r *fixture) destroy(session string) {
	r.Helper()
	r.server().Ask(http.MethodPut, "/v1/session/destroy/"+session, "")
}

// config is how tests reach servers.
func config(list []*servers.Consul, cut *rig.Network) *consullock.Config {
	cfg := &consullock.Config{Addresses: servers.ConsulAddrs(list), Token: list[0].Token(), TLS: list[0].TLSConfig()}
	if cut != nil {
		cfg.Dial = cut.Dial
	}
	return cfg
}

// TestOneServer runs the tests that leave their server intact.
func TestOneServer(t *testing.T) {
	t.Parallel()
	list := servers.StartConsulCluster(t, 1, nil)
	for name, test := range map[string]func(*testing.T, []*servers.Consul){
		"Operations":                testOperations,
		"ConnectionsAreCut":         testConnectionsAreCut,
		"SessionIsDestroyed":        testSessionIsDestroyed,
		"KeyIsDeleted":              testKeyIsDeleted,
		"QueueIsDeleted":            testQueueIsDeleted,
		"ProcessDies":               testProcessDies,
		"NothingIsLeft":             testNothingIsLeft,
		"LockDelay":                 testLockDelay,
		"LateRequest":               testLateRequest,
		"AnswerIsLost":              testAnswerIsLost,
		"ManyLocksAreWaitedFor":     testManyLocksAreWaitedFor,
		"WaiterUnderLockDelay":      testWaiterUnderLockDelay,
		"NoHerd":                    testNoHerd,
		"Close":                     testClose,
		"ForeignKeys":               testForeignKeys,
		"UnknownFormat":             testUnknownFormat,
		"UnknownFormatBehindHolder": testUnknownFormatBehindHolder,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, list)
		})
	}
}
