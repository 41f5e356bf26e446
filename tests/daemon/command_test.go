package daemon_test

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/internal/daemon/daemontest"
)

func TestSubcommands(t *testing.T) {
	t.Parallel()
	n := serve(t).ready()
	run := cli(t, urlOf(n))
	run("run", "k", "--", "sh", "-c", "exit 7").wait(7)
	handle := run("acquire", "--ttl=10m", "k").wait(0)
	watch := run("watch", "k")
	watch.stdout.Await(t, "exclusive")
	watch.signal(syscall.SIGKILL)
	run("extend", "--ttl=1h", handle).wait(0)
	run("get", "--json", "k").wait(0, `"ttl_ms":3600000`)
	run("ls").wait(0, "exclusive")
	run("doctor").wait(0, n.addr, "serves raft")
	run("run", "--ttl=25h", "k", "--", "true").wait(64, "max-ttl")

	waiter := run("run", "k", "--", "sh", "-c", "echo started; exec sleep 100")
	daemontest.AwaitWaiters(t, dial(t, nil, n.addr), "k", 1)
	run("release", handle).wait(0)
	waiter.stdout.Await(t, "started")
	run("release", "--force", "k").wait(0)
	waiter.wait(79)
	n.stderr.Await(t, "action=force-release client=anonymous")
	run("extend", handle).wait(79)
}

func TestDefaultNodeIsDurable(t *testing.T) {
	t.Parallel()
	env, addr := []string{"HOME=" + t.TempDir()}, freeAddr(t)
	run := cli(t, "dlm://"+addr+"?timeout=30s")
	first := spawn(t, env, dlmPath, "serve", "--listen", addr)
	handle := run("acquire", "--ttl=1h", "k").wait(0)
	spawn(t, nil, dlmPath, "serve", "--listen", addr).wait(69, "already in use")
	first.signal(syscall.SIGKILL).wait(-1)

	second := spawn(t, env, dlmPath, "serve", "--listen", addr)
	run("run", "--no-wait", "k", "--", "true").wait(75)
	run("release", handle).wait(0)
	second.signal(syscall.SIGTERM).wait(0)
}

func TestCheck(t *testing.T) {
	t.Parallel()
	check := func(args ...string) *process {
		return spawn(t, nil, dlmPath, append([]string{"serve", "--check"}, args...)...)
	}
	addr := freeAddr(t)
	for _, store := range []string{"etcd://%s", "zk://%s", "consul://%s", "postgres://%s/db?mode=advisory"} {
		check("--store", fmt.Sprintf(store, addr)).wait(78, "belong to a session")
	}
	check("--store", "redis+quorum://"+addr+","+freeAddr(t)+","+freeAddr(t)).wait(78, "one process")
	check("--listen=:7420", "--log-format=xml").wait(78, "dlm: listen is", "dlm: log-format is")
	if out := check("--store", "redis://:s3cret@"+addr).wait(0, "valid"); out != "store: redis at "+addr {
		t.Errorf("printed %q", out)
	}
}
