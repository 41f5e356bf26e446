package faulttable

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"testing"

	_ "github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/tests/servers"
)

func init() {
	register("daemon", proxyErrorRows("dlm", func(t *testing.T) (string, *fault) {
		node, f := startDaemon(t)
		return node.Addr(), f
	})...)
	register("daemon",
		row{state: frozen, start: func(t *testing.T) *fault {
			node, f := startDaemon(t)
			f.begin, f.end, f.cause = node.Pause, node.Resume, timeoutCause+`|connection lost`
			return f
		}},
		row{state: deadConnections, start: func(t *testing.T) *fault {
			node, f := startDaemon(t)
			p := servers.StartProxy(t, node.Addr())
			f.open, f.begin, f.cause = openURL("dlm://"+p.Addr()), p.Strand, timeoutCause+`|connection lost`
			return f
		}},
		row{state: clientClosed, notApplicable: "the backend opens its own connections, and takes no client"},
		row{state: credentialsRefused, start: func(t *testing.T) *fault {
			d, f := startDaemonWithClients(t)
			f.open, f.cause = openURL("dlm://:first@"+d.node.Addr()), `not authenticated: unknown bearer token`
			f.begin, f.end = func() { d.setToken("other") }, func() { d.setToken("first") }
			return f
		}},
		row{state: credentialsRefused, variant: "by-its-store", start: daemonRefusedByStore},
		row{state: authenticationRequired, start: daemonRequiresToken},
		row{state: nonPrimary, start: func(t *testing.T) *fault {
			nodes := servers.StartDLMCluster(t, 3, servers.DLMConfig{Args: []string{"--heartbeat-timeout=3s"}})
			leader := servers.DLMLeader(t, nodes)
			return forwardingFollower(&fault{witness: openURL("dlm://" + nodes[leader].Addr())}, "dlm://"+nodes[(leader+1)%3].Addr())
		}},
		row{state: full, start: daemonDiskFull},
		row{state: sessionChanged, notApplicable: "the backend opens its own connections, and takes no client"},
		row{state: limitReached, start: daemonQuotaReached},
		row{state: restored, start: func(t *testing.T) *fault {
			node, f := startDaemon(t)
			f.tokensRepeat = "the data directory is copied back, instead of using dlm cluster restore"
			return restoring(f, node.Snapshot)
		}},
		row{state: filesReplaced, start: func(t *testing.T) *fault {
			d, f := startDaemonWithClients(t)
			front, file := servers.StartTLSFront(t, d.node.Addr(), "h2"), filepath.Join(t.TempDir(), "token")
			replaceFile(t, file, "first")
			f.open = openURL("dlms://" + front.Addr() + "?token_file=" + file + "&" + front.Params())
			f.begin = func() {
				d.setToken("first", "second")
				replaceFile(t, file, "second")
				front.Rotate()
				d.setToken("second")
			}
			return f
		}},
	)
}

func startDaemon(t *testing.T, args ...string) (*servers.DLM, *fault) {
	node := servers.StartDLMCluster(t, 1, servers.DLMConfig{Args: append(args, servers.DLMSlowCommits)})[0]
	direct := openURL("dlm://" + node.Addr())
	return node, &fault{open: direct, witness: direct}
}

// daemonClients is a node with the clients "witness" and "app".
type daemonClients struct {
	t    *testing.T
	node *servers.DLM
	file string
	// reloads is the number of reloads so far. Each adds a client, to show that it is done.
	reloads int
	// appSettings are further lines of the client "app".
	appSettings string
}

func startDaemonWithClients(t *testing.T) (*daemonClients, *fault) {
	d := &daemonClients{t: t, file: filepath.Join(t.TempDir(), "clients.yaml")}
	d.write("first")
	node, f := startDaemon(t, "--clients-file", d.file)
	d.node, f.witness = node, openURL("dlm://:witness@"+node.Addr())
	return d, f
}

func (d *daemonClients) marker() string { return fmt.Sprint("reload", d.reloads) }

func (d *daemonClients) write(appTokens ...string) {
	var text strings.Builder
	for name, tokens := range map[string][]string{"witness": {"witness"}, d.marker(): {d.marker()}, "app": appTokens} {
		fmt.Fprintf(&text, "%s:\n%s  token-sha256:\n", name, pick(name == "app", d.appSettings, ""))
		for _, token := range tokens {
			fmt.Fprintf(&text, "    - %q\n", access.HashToken(token))
		}
	}
	replaceFile(d.t, d.file, text.String())
}

// setToken returns when the node accepts only these tokens for the client "app".
func (d *daemonClients) setToken(tokens ...string) {
	d.reloads++
	d.write(tokens...)
	d.node.Reload()
	until(d.t, "the node reloads its clients", func(ctx context.Context) error {
		b, err := remotelock.New(ctx, []string{d.node.Addr()}, &remotelock.Options{Token: d.marker()})
		if err != nil {
			return err
		}
		return b.Close()
	})
}

// daemonRequiresToken restarts the node, because a reload cannot turn authentication on.
func daemonRequiresToken(t *testing.T) *fault {
	clients, config := &daemonClients{t: t, file: filepath.Join(t.TempDir(), "clients.yaml")}, filepath.Join(t.TempDir(), "serve.yaml")
	clients.write("first")
	const open = "log-format: text\n"
	replaceFile(t, config, open)
	node, f := startDaemon(t, "--config", config)
	restartWith := func(settings string) func() {
		return func() {
			replaceFile(t, config, settings)
			node.Restart()
		}
	}
	f.begin, f.end, f.cause = restartWith("clients-file: "+clients.file+"\n"), restartWith(open), `not authenticated: send a bearer token`
	return f
}

func daemonRefusedByStore(t *testing.T) *fault {
	redis := servers.StartRedis(t, nil)
	setPassword := func(password string) func() {
		return func() {
			redis.MustDo("ACL", "SETUSER", "daemon", "reset", "on", ">"+password, "~*", "&*", "+@all")
			redis.MustDo("CLIENT", "KILL", "USER", "daemon")
		}
	}
	setPassword("right")()
	node := servers.StartDLMOver(t, "redis://daemon:right@"+redis.Addr())
	return &fault{
		open: openURL("dlm://" + node.Addr()), witness: openURL("redis://" + redis.Addr()),
		begin: setPassword("wrong"), end: setPassword("right"), cause: `the store refuses the daemon.*WRONGPASS`,
	}
}

// daemonDiskFull expects the node to stop, so that a cluster goes on without it.
func daemonDiskFull(t *testing.T) *fault {
	node, f := startDaemon(t)
	writer := openManager(t, f.witness, fewRetries)
	f.cause, f.end = `connection refused`, node.Restart
	f.begin = func() {
		node.FillDisk(func(ctx context.Context) {
			if _, err := writer.TryLock(ctx, "full", shortTTL); err == nil {
				t.Error("a lock was granted without a write")
			}
		})
	}
	return f
}

// daemonQuotaReached lowers the client's quota below what its managers hold.
func daemonQuotaReached(t *testing.T) *fault {
	d, f := startDaemonWithClients(t)
	f.open, f.cause = openURL("dlm://:first@"+d.node.Addr()), "max-locks"
	setQuota := func(line string) func() {
		return func() {
			d.appSettings = line
			d.setToken("first")
		}
	}
	f.begin, f.end = setQuota("  max-locks: 1\n"), setQuota("")
	f.outcomes = all(succeeds, extend, release, get, list, closing, heldLock, waiter)
	maps.Copy(f.outcomes, all(fails, setUp, tryLock, acquire))
	return f
}
