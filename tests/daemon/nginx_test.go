package daemon_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

// frontName is in the certificates, as in the documentation.
const frontName = "locks.example.com"

// front is nginx as its clients see it.
type front struct {
	*servers.Nginx
	t         *testing.T
	path      string
	ca, token string // "" without TLS, and without authentication
}

func (f front) scheme(plain string) string {
	if f.ca != "" {
		return plain + "s://"
	}
	return plain + "://"
}

func (f front) url() string {
	url := f.scheme("dlm") + f.Addr() + f.path + "?timeout=30s&token=" + f.token
	if f.ca != "" {
		url += "&server_name=" + frontName + "&ca=" + f.ca
	}
	return url
}

func (f front) curl(path string, args ...string) *process {
	host := f.Addr()
	if f.ca != "" {
		host, args = frontName, append(args, "--cacert", f.ca, "--connect-to", "::"+f.Addr())
	}
	if f.token != "" {
		args = append(args, "--oauth2-bearer", f.token)
	}
	return spawn(f.t, nil, "curl", append(args, "-sS", "--location", "--fail-with-body", f.scheme("http")+host+f.path+path)...)
}

// bareNginx has nothing but proxy_pass, and the given settings. suffix follows the
// upstream's name, and listen the address.
func bareNginx(t *testing.T, nodes []*node, path, suffix, listen, settings string) front {
	conf := fmt.Sprintf("upstream nodes { server %s; }\nserver { listen LISTEN %s; %s location %s/ { proxy_pass http://nodes%s; } }",
		strings.Join(addrs(nodes...), "; server "), listen, settings, path, suffix)
	return front{Nginx: servers.StartNginx(t, conf), t: t, path: path}
}

// exercise uses each kind of call: batches, reads, both streams, JSON and the dashboard.
func (f front) exercise() {
	run, key := cli(f.t, f.url()), f.t.Name()
	handle := run("acquire", "--ttl=1h", key).wait(0)
	waiter := run("run", key, "--", "echo", "started")
	inspector, _ := driver.As[driver.Inspector](f.backend())
	daemontest.AwaitWaiters(f.t, inspector, key, 1)
	f.curl("/dlm.v1.LockService/Get", "--json", fmt.Sprintf(`{"key":%q}`, key)).wait(0, `"waiters":[{`)
	f.curl("/dlm.v1.LockService/List", "--json", "{}", "-H", "Origin: http://page.test").wait(22, "cross-origin")
	run("release", handle).wait(0)
	waiter.wait(0, "started")
	run("cluster", "snapshot", filepath.Join(f.t.TempDir(), "backup")).wait(0, "saved")
	f.curl("/").wait(0, "<title>dlm</title>")
	f.curl("/ui/api/locks").wait(0, `"store":"raft"`)
}

func (f front) backend() driver.Backend {
	b, err := dlmurl.OpenBackend(f.t.Context(), f.url())
	must(f.t, err)
	f.t.Cleanup(func() { b.Close() })
	return b
}

func TestNginxDefaults(t *testing.T) {
	t.Parallel()
	nodes, ca := []*node{serve(t).ready()}, newAuthority(t)
	cert, key := ca.issue(frontName, time.Hour)
	for name, c := range map[string]struct{ path, suffix, listen string }{
		"root":         {},
		"stripped":     {path: "/dlm", suffix: "/"},
		"not stripped": {path: "/tools/dlm"},
		"TLS":          {path: "/dlm", listen: "ssl"},
		"HTTP2":        {path: "/dlm", suffix: "/", listen: "ssl http2"},
	} {
		t.Run(name, func(t *testing.T) {
			f := bareNginx(t, nodes, c.path, c.suffix, c.listen, fmt.Sprintf("ssl_certificate %s; ssl_certificate_key %s;", cert, key))
			if c.listen != "" {
				f.ca = ca.file
			}
			f.exercise()
		})
	}
}

func TestNginxRecipe(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/reverse-proxy.md")
	must(t, err)
	ca := newAuthority(t)
	cert, key := ca.issue(frontName, time.Hour)
	args := []string{
		stableLeader, "--tls-cert", cert, "--tls-key", key,
		"--clients-file", daemontest.File(t, daemontest.Client("ops", "permissions: [acquire, read, admin]")),
	}
	hosts := newHosts(t, 3)
	replacements := []string{"443", "LISTEN", "/etc/nginx/locks.crt", cert, "/etc/nginx/locks.key", key, "/etc/dlm/ca.crt", ca.file}
	for i, h := range hosts {
		h.start(append(args, peersFlag(hosts...))...)
		replacements = append(replacements, fmt.Sprintf("10.0.0.%d:7420", i+1), h.listen)
	}
	recipe := regexp.MustCompile("(?s)```nginx\n(.*?)```").FindSubmatch(page)[1]
	f := front{servers.StartNginx(t, strings.NewReplacer(replacements...).Replace(string(recipe))), t, "/dlm", ca.file, "ops"}
	for _, h := range hosts {
		h.stderr.Await(t, "leader elected")
	}
	f.exercise()
	f.token = "wrong"
	cli(t, f.url())("ls").wait(69, "unknown bearer token")
}

// listener receives a backend's events. Unlike a manager, it never polls.
type listener struct {
	driver.Backend
	t      *testing.T
	ups    atomic.Int64
	grants chan driver.Lease
	ended  chan error
}

func (f front) listen() *listener {
	l := &listener{Backend: f.backend(), t: f.t, grants: make(chan driver.Lease, 100), ended: make(chan error, 1)}
	notifier, _ := driver.As[driver.Notifier](l.Backend)
	go func() {
		l.ended <- notifier.Listen(context.Background(), "m", func(e driver.Event) {
			if e.Kind == driver.EventUp {
				l.ups.Add(1)
			} else if e.Kind == driver.EventGrant {
				l.grants <- e.Lease
			}
		})
	}()
	return l
}

func (l *listener) acquire(owner string) (driver.Lease, error) {
	return l.Acquire(l.t.Context(), driver.Request{Key: "k", Owner: owner, TTL: time.Hour, Limit: 1, Enqueue: true, Manager: "m"})
}

// queue takes the key and puts waiters behind it. It returns once each node has a stream.
func (l *listener) queue(nodes int, waiters ...string) (held driver.Lease) {
	servers.Until(l.t, "each node has a stream", func() bool {
		var err error
		held, err = l.acquire("holder")
		must(l.t, err)
		return l.ups.Load() >= int64(nodes)
	})
	for _, owner := range waiters {
		if _, err := l.acquire(owner); !errors.Is(err, driver.ErrHeld) {
			l.t.Fatalf("%s: %v", owner, err)
		}
	}
	return held
}

func (l *listener) wantHandOvers(held driver.Lease, waiters ...string) {
	for _, owner := range waiters {
		must(l.t, l.Release(l.t.Context(), held))
		select {
		case held = <-l.grants:
		case err := <-l.ended:
			l.t.Fatalf("the subscription ended: %v", err)
		case <-time.After(daemontest.Patience):
			l.t.Fatalf("%s was not notified", owner)
		}
		if held.Owner != owner {
			l.t.Fatalf("%s was granted the key before %s", held.Owner, owner)
		}
	}
	must(l.t, l.Release(l.t.Context(), held))
}

func TestNginxOverSeveralNodes(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, stableLeader, "--liveness-window=1h")
	f := bareNginx(t, nodes, "/dlm", "", "", "")
	l, waiters := f.listen(), strings.Fields("a b c d e f")
	l.wantHandOvers(l.queue(len(nodes), waiters...), waiters...)

	run := cli(t, f.url())
	handle := run("acquire", "--ttl=1h", "k").wait(0)
	run("extend", handle).wait(0)
	run("get", "k").wait(0, "exclusive")
	run("ls").wait(0, "exclusive")
	run("doctor").wait(0, "serves raft")
	run("cluster", "status").wait(0, "n0", "n1", "n2")
	watch := run("watch", "k")
	watch.stdout.Await(t, "exclusive")
	watch.signal(syscall.SIGKILL)
	run("release", "--force", "k").wait(0)
	backup := filepath.Join(t.TempDir(), "backup")
	run("cluster", "snapshot", backup).wait(0, "saved")
	cli(t, bareNginx(t, []*node{serve(t).ready()}, "", "", "", "").url())("cluster", "restore", backup, "--grant-delay=1s").wait(0, "restored")
	if longtest.Pick(false, true) {
		run("verify", "--duration=10s").wait(0)
	}

	// A waiter outlives a node and the proxy.
	handle = run("acquire", "--ttl=1h", "k").wait(0)
	waiter := run("run", "k", "--", "echo", "started")
	daemontest.AwaitWaiters(t, dial(t, nil, addrs(nodes...)...), "k", 1)
	nodes[0].signal(syscall.SIGTERM).wait(0)
	f.Restart()
	nodes[1].ready()
	nodes[2].ready()
	run("release", handle).wait(0)
	waiter.wait(0, "started")
}

func TestWaiterOutlastsNginxsReadTimeout(t *testing.T) {
	t.Parallel()
	settings, timeout := longtest.Pick("proxy_read_timeout 15s;", ""), longtest.Pick(15*time.Second, time.Minute)
	l := bareNginx(t, []*node{serve(t, "--liveness-window=1h").ready()}, "", "", "", settings).listen()
	held := l.queue(1, "a")
	time.Sleep(timeout + time.Second)
	l.wantHandOvers(held, "a")
}
