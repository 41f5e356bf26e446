//go:build compat

package compat_test

import (
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// Pools, takeover and shards are made of keys and labels that are the same on every store.
func TestSharingBesideRelease(t *testing.T) {
	releases := slices.DeleteFunc(slices.Clone(oldBinaries), func(old string) bool { return !atLeast(old, "07d95f15") })
	forEachRelease(t, releases, func(t *testing.T, old string) {
		for pattern, share := range map[string]func(t *testing.T, a, b command){"pool": sharePool, "takeover": shareTick, "shards": shareShards} {
			for first, binaries := range map[string][2]string{"the release": {old, newBinary}, "the current version": {newBinary, old}} {
				t.Run(pattern+"/first used by "+first, func(t *testing.T) {
					url := rig.PatientURL("redis://" + servers.StartRedis(t, nil).Addr())
					share(t, command{binaries[0], url}, command{binaries[1], url})
				})
			}
		}
	})
}

// A release without named shards must not work in such a group under its own numbering.
func TestNamedShardsRefuseRelease(t *testing.T) {
	releases := slices.DeleteFunc(slices.Clone(oldBinaries), func(old string) bool { return !atLeast(old, "07d95f15") })
	forEachRelease(t, releases, func(t *testing.T, old string) {
		url := rig.PatientURL("redis://" + servers.StartRedis(t, nil).Addr())
		list := filepath.Join(t.TempDir(), "list")
		must(t, os.WriteFile(list, []byte("0\n1\n"), 0o600))
		member := command{newBinary, url}.exec(t, "run", "--shard-file", list, key, "--", "sh", "-c", `touch "$0.began"; exec sleep 600`, list)
		must(t, member.Start())
		servers.Until(t, "a shard's command starts", func() bool {
			_, err := os.Stat(list + ".began")
			return err == nil
		})
		command{old, url}.run(t, 64, "oldest member", "run", "--shards=2", key, "--", "true")
		must(t, member.Process.Signal(syscall.SIGTERM))
		must(t, member.Wait())
	})
}

func sharePool(t *testing.T, a, b command) {
	holder := a.start(t, "--any=x")
	token := holder.token(t)
	b.run(t, exitHeld, "", "run", "--no-wait", "--any=x", key, "--", "true")
	b.run(t, 0, "got y", "run", "--any=x,y", key, "-c", "echo got $DLM_ITEM")
	waiter := b.start(t, "--any=x")
	holder.finish(t)
	if next := waiter.token(t); token == 0 || next <= token {
		t.Errorf("token %d follows %d", next, token)
	}
	waiter.finish(t)
}

// shareTick has b repeat the run of a, which must then see that the tick is finished.
func shareTick(t *testing.T, a, b command) {
	runner := a.start(t, "--takeover=1h", "--ttl=10s")
	token := runner.token(t)
	must(t, runner.cmd.Process.Kill()) // its lock stays, so b must recognize an unfinished run
	standby := b.start(t, "--takeover=1h")
	if next := standby.token(t); token == 0 || next <= token {
		t.Fatalf("token %d follows %d", next, token)
	}
	standby.finish(t)
	a.run(t, exitHeld, "", "run", "--takeover=1h", key, "--", "true")
}

// shareShards has b join the group of a, and then take all of its shards.
func shareShards(t *testing.T, a, b command) {
	log := filepath.Join(t.TempDir(), "log")
	join := func(c command, name string) (leave func()) {
		const script = `exec 9>"$0.$DLM_SHARD" >>"$0"; flock -n 9 || printf overlap; printf $1; exec sleep 600`
		cmd := c.exec(t, "run", "--shards=2", key, "--", "sh", "-c", script, log, name)
		must(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() }) // killed by the test's context, or finished
		return func() {
			must(t, cmd.Process.Signal(syscall.SIGTERM))
			must(t, cmd.Wait())
		}
	}
	awaitStarts := func(want string) {
		var got []byte
		servers.Until(t, "the shards' commands start", func() bool {
			got, _ = os.ReadFile(log) // the first command creates it
			return len(got) >= len(want)
		})
		if string(got) != want {
			t.Fatalf("the commands logged %q, want %q", got, want)
		}
	}
	leaveA := join(a, "a")
	awaitStarts("aa")
	leaveB := join(b, "b")
	awaitStarts("aab")
	leaveA()
	awaitStarts("aabb")
	leaveB()
}
