package faulttable

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/tests/servers"
)

func init() {
	register("zookeeper",
		row{state: frozen, start: zkFrozen},
		row{state: deadConnections, start: zkDeadConnections},
		row{state: clientClosed, notApplicable: "the backend opens its own connections, and accepts none from the application"},
		row{state: credentialsRefused, start: zkCredentialsRefused},
		row{state: authenticationRequired, start: zkAuthenticationRequired},
		row{state: proxyErrors, start: zkProxyErrors},
		row{state: nonPrimary, start: zkFollower},
		row{state: full, start: zkQuotaReached},
		row{state: filesReplaced, start: zkFilesReplaced},
		row{state: sessionChanged, notApplicable: "the backend opens its own connections, and accepts none from the application"},
		row{state: limitReached, start: zkConnectionLimit},
		row{state: restored, start: zkRestored},
	)
}

const (
	zkRoot = "/dlm"
	// zkKeepIdleConnections keeps a connection without a session open for longer than a state.
	zkKeepIdleConnections = "-Dzookeeper.nio.sessionlessCnxnTimeout=120000"
	// zkSession outlasts a state, in which calls wait for a connection, and ends within patience.
	zkSession = "?session_timeout=40s"
)

// zkStore is an ensemble whose superuser bypasses the faults.
type zkStore struct {
	*servers.ZooKeeper
	t     *testing.T
	nodes []*servers.ZooKeeper
	admin *zk.Conn
}

type zkSilence struct{}

func (zkSilence) Printf(string, ...any) {}

func startZK(t *testing.T, nodes int, settings ...string) *zkStore {
	super := "-Dzookeeper.DigestAuthenticationProvider.superDigest=" + zk.DigestACL(0, "super", "secret")[0].ID
	s := &zkStore{t: t, nodes: servers.StartZooKeeper(t, &servers.ZooKeeperConfig{
		Nodes: nodes, JavaArgs: []string{super, zkKeepIdleConnections}, Settings: append(settings, "enforceQuota=true", "syncLimit=100"),
	})}
	s.ZooKeeper = s.nodes[0]
	s.connect()
	s.create(zkRoot, "")
	return s
}

// connect opens the superuser's client. Close it before a restart, in which its handshake can hang.
func (s *zkStore) connect() {
	var err error
	s.admin, _, err = zk.Connect([]string{s.Addr()}, time.Minute, zk.WithLogger(zkSilence{}))
	s.must(err)
	s.t.Cleanup(s.admin.Close)
	until(s.t, "logging in", func(context.Context) error { return s.admin.AddAuth("digest", []byte("super:secret")) })
}

func (s *zkStore) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *zkStore) create(path, data string) {
	_, err := s.admin.Create(path, []byte(data), 0, zk.WorldACL(zk.PermAll))
	s.must(err)
}

// admitOnly sets the ACL of a tree, as setAcl -R does.
func (s *zkStore) admitOnly(password, path string) {
	_, err := s.admin.SetACL(path, zk.DigestACL(zk.PermAll, "app", password), -1)
	children, _, listErr := s.admin.Children(path)
	if err = errors.Join(err, listErr); !errors.Is(err, zk.ErrNoNode) {
		s.must(err)
	}
	for _, child := range children {
		s.admitOnly(password, path+"/"+child)
	}
}

// fault completes f with the witness and the search for empty parents.
func (s *zkStore) fault(f *fault) *fault {
	f.witness = func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		opts := &zklock.Options{Auth: "super:secret", ACL: zk.WorldACL(zk.PermAll), SessionTimeout: time.Minute}
		return zklock.NewLockManager([]string{s.Addr()}, cfg, opts)
	}
	// A process that starts later sweeps the parents of the sessions that have expired.
	var sweeper *zklock.Backend
	f.leftovers = func() []string {
		if sweeper == nil {
			var err error
			sweeper, err = zklock.New([]string{s.Addr()}, &zklock.Options{Auth: "super:secret", SessionTimeout: 4 * time.Second})
			s.must(err)
			s.t.Cleanup(func() { _ = sweeper.Close() })
		}
		names, _, err := s.admin.Children(zkRoot)
		if err != nil {
			return []string{err.Error()}
		}
		return slices.DeleteFunc(names, func(name string) bool { return strings.HasPrefix(name, "!") }) // ephemeral
	}
	return f
}

func zkFrozen(t *testing.T) *fault {
	s := startZK(t, 1)
	return s.fault(&fault{open: openURL("zk://" + s.Addr() + zkSession), begin: s.Pause, end: s.Resume})
}

func zkDeadConnections(t *testing.T) *fault {
	s := startZK(t, 1)
	p := servers.StartProxy(t, s.Addr())
	return s.fault(&fault{open: openURL("zk://" + p.Addr()), begin: p.Strand})
}

// zkCredentialsRefused changes the ACL, because the server accepts any password.
func zkCredentialsRefused(t *testing.T) *fault {
	s := startZK(t, 1)
	return s.fault(&fault{
		open:  openURL("zk://app:secret@" + s.Addr() + zkSession),
		begin: func() { s.admitOnly("other", zkRoot) }, end: func() { s.admitOnly("secret", zkRoot) },
		cause: "check the user and password",
	})
}

func zkAuthenticationRequired(t *testing.T) *fault {
	s := startZK(t, 1)
	s.Configure("enforce.auth.schemes=digest")
	p := servers.StartProxy(t, s.Addr())
	enforce := func(value string) func() {
		return func() {
			// A server that is still starting accepts connections, and may leave their handshakes unanswered.
			p.Refuse()
			defer p.Resume()
			s.Configure("enforce.auth.enabled=" + value)
			s.admin.Close()
			s.Restart()
			s.connect()
		}
	}
	return s.fault(&fault{open: openURL("zk://" + p.Addr() + zkSession), begin: enforce("true"), end: enforce("false")})
}

// startBadRequestServer responds as an HTTP proxy does to bytes that are not HTTP.
// Go's own server would wait for the end of a line.
func startBadRequestServer(t *testing.T) (addr string) {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	t.Cleanup(func() { _ = l.Close() })
	serving.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			serving.Go(func() {
				defer c.Close()
				_, _ = io.WriteString(c, "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")
				_, _ = io.Copy(io.Discard, c)
			})
		}
	})
	return l.Addr().String()
}

func zkProxyErrors(t *testing.T) *fault {
	s := startZK(t, 1)
	p := servers.StartProxy(t, s.Addr())
	return s.fault(&fault{
		open: openURL("zk://" + p.Addr() + zkSession), begin: divert(p, startBadRequestServer(t)), end: divert(p, s.Addr()),
		cause: "not ZooKeeper",
	})
}

// zkFollower expects no failure but that of the connections it cuts: a follower forwards writes.
func zkFollower(t *testing.T) *fault {
	s := startZK(t, 2)
	leader, follower := s.nodes[0], s.nodes[1]
	if follower.Leads() {
		leader, follower = follower, leader
	}
	p := servers.StartProxy(t, leader.Addr())
	outcomes := all(mayFail, extend, release, closing, heldLock, waiter, election)
	for _, c := range []call{setUp, tryLock, acquire, get, list} {
		outcomes[c] = succeeds
	}
	return s.fault(&fault{
		open: openURL("zk://" + p.Addr() + zkSession), begin: divert(p, follower.Addr()), end: divert(p, leader.Addr()),
		cause: "connection closed", outcomes: outcomes,
	})
}

// zkQuotaReached stands for a full store. A server without disk space or memory exits.
func zkQuotaReached(t *testing.T) *fault {
	s := startZK(t, 1)
	const quota = "/zookeeper/quota" + zkRoot
	limit := func(nodes string) func() {
		return func() {
			_, err := s.admin.Set(quota+"/zookeeper_limits", []byte("count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit="+nodes), -1)
			s.must(err)
		}
	}
	s.create(quota, "")
	s.create(quota+"/zookeeper_limits", "count=-1,bytes=-1")
	s.create(quota+"/zookeeper_stats", "count=0,bytes=0")
	return s.fault(&fault{
		open: openURL("zk://" + s.Addr() + zkSession), begin: limit("1"), end: limit("-1"), cause: "quota exceeded",
		outcomes: all(succeeds, extend, release, get, list, closing, heldLock, waiter, election),
	})
}

func zkFilesReplaced(t *testing.T) *fault {
	s := startZK(t, 1)
	front, file := servers.StartTLSFront(t, s.Addr()), filepath.Join(t.TempDir(), "password")
	s.must(os.WriteFile(file, []byte("secret"), 0o600))
	return s.fault(&fault{
		open: openURL("zks://app@" + front.Addr() + zkSession + "&password_file=" + file + "&" + front.Params()),
		begin: func() {
			s.must(os.WriteFile(file, []byte("new"), 0o600))
			s.admitOnly("new", zkRoot)
			front.Rotate()
		},
	})
}

func zkConnectionLimit(t *testing.T) *fault {
	s := startZK(t, 1, "maxClientCnxns=60")
	p := servers.StartProxy(t, s.Addr())
	return crowding(t, s.fault(&fault{open: openURL("zk://" + p.Addr() + zkSession), cause: "maxClientCnxns"}), p, 60)
}

// zkRestored has a short session, because a client that has seen a later transaction must wait for its end.
func zkRestored(t *testing.T) *fault {
	s := startZK(t, 1)
	open := openURL("zk://" + s.Addr() + "?session_timeout=10s")
	return restoring(&fault{open: open, witness: open, hasSessions: true, tokensRepeat: "the token is the transaction ID"}, func() func() {
		s.admin.Close()
		return s.Snapshot()
	})
}
