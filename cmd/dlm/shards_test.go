package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/shard"
)

// shardScript logs when a shard's command starts and when it has stopped. Its stop takes a
// moment, in which a successor that did not wait would start.
const shardScript = `log() { echo "$1 $DLM_SHARD $DLM_TOKEN $DLM_KEY" >> "$LOG"; }
trap 'sleep 0.1; log stop; exit 1' TERM
log start
while :; do sleep 1000 & wait; done`

// shardLog is the file that shardScript writes.
type shardLog struct {
	t    *testing.T
	path string
}

func (l shardLog) join(store, label string, shards int) *process {
	l.t.Helper()
	p := prepare(l.t, store, "run", "--shards", strconv.Itoa(shards), "--label", label, "g", "sh", "-c", shardScript)
	p.Env = append(p.Env, "LOG="+l.path)
	return p.start()
}

// running checks the log so far, and returns the tokens of the commands that run, by shard.
func (l shardLog) running() map[string]int64 {
	l.t.Helper()
	text, _ := os.ReadFile(l.path) // it is missing at first
	running, last := map[string]int64{}, map[string]int64{}
	for line := range strings.Lines(string(text)) {
		var what, number, key string
		var token int64
		if _, err := fmt.Sscan(line, &what, &number, &token, &key); err != nil || key != "g/shards/"+number {
			l.t.Fatalf("bad line %q: %v", line, err)
		}
		if what == "stop" {
			delete(running, number)
			continue
		}
		if running[number] != 0 || token <= last[number] {
			l.t.Fatalf("shard %s has two commands, or its token did not rise:\n%s", number, text)
		}
		running[number], last[number] = token, token
	}
	return running
}

// await waits until the members run these numbers of commands, as dlm ls and the log show.
func (l shardLog) await(store string, want map[string]int) {
	l.t.Helper()
	eventually(l.t, func() bool {
		var list []lockJSON
		if err := json.Unmarshal([]byte(ok(l.t, store, "ls", "--json")), &list); err != nil {
			l.t.Fatal(err)
		}
		running, got := l.running(), map[string]int{}
		for _, key := range list {
			if key.Shard != nil && key.Holders[0].Token == strconv.FormatInt(running[strconv.Itoa(*key.Shard)], 10) {
				label, _, _ := strings.Cut(key.Member, "@")
				got[label]++
			}
		}
		return maps.Equal(got, want)
	})
}

// With all defaults, a member joins and one leaves. No shard has two commands at a time.
func TestShardsMoveBetweenMembers(t *testing.T) {
	t.Parallel()
	store, log := newStore(t), shardLog{t, filepath.Join(t.TempDir(), "log")}
	a := log.join(store, "a", 4)
	log.await(store, map[string]int{"a": 4})
	b, other := log.join(store, "b", 4), log.join(store, "other", 5)
	other.expect(64)
	if msg := other.stderr.String(); !isMessage(msg, "has 4 shards") {
		t.Errorf("a member with another number says %s", msg)
	}
	log.await(store, map[string]int{"a": 2, "b": 2})
	a.signal(syscall.SIGTERM)
	a.expect(0)
	log.await(store, map[string]int{"b": 4})
	b.signal(syscall.SIGHUP)
	b.expect(0)
	if running, keys := log.running(), ok(t, store, "ls", "--json"); len(running) > 0 || keys != "[]\n" {
		t.Errorf("the commands %v still run, and the store has %s", running, keys)
	}
}

// However a member ends, none of its commands is left.
func TestShardsEndWithTheirMember(t *testing.T) {
	t.Parallel()
	for victim, code := range map[string]int{"dlm": -int(syscall.SIGKILL), "supervisor": 70} {
		t.Run(victim, func(t *testing.T) {
			t.Parallel()
			p := startDLM(t, newStore(t), "run", "--shards", "3", "g", "sh", "-c", `echo supervisor $PPID >&2; exec sleep 1000`)
			pid := p.Process.Pid
			for range 3 {
				if line := p.says("supervisor "); victim == "supervisor" {
					pid, _ = strconv.Atoi(strings.Fields(line)[1])
				}
			}
			if pid <= 1 {
				t.Fatalf("no process id in %s", &p.stderr)
			}
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
			p.expect(code) // it waits for all that hold standard error open
		})
	}
}

func TestShardsCommandNotFound(t *testing.T) {
	t.Parallel()
	startDLM(t, newStore(t), "run", "--shards", "3", "g", "/missing").expect(127)
}

// shardHost starts a member of a group with one shard, and returns after several renewals.
func shardHost(t *testing.T, test func(t *testing.T, h *virtualHost, start logEntry)) {
	t.Helper()
	inVirtualTime(t, func(t *testing.T, h *virtualHost) {
		h.run("--shards 1")
		h.sleepUntil(2 * time.Minute)
		if events := h.commandLog(); len(events) != 1 {
			t.Fatalf("the log is %v, want one start", events)
		}
		test(t, h, h.commandLog()[0])
	})
}

// commandLog is the log without the releases, of which a member makes several.
func (h *virtualHost) commandLog() []logEntry {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(h.log), func(e logEntry) bool { return e.what == "release" })
}

func (h *virtualHost) expectCommandLog(want ...logEntry) {
	h.t.Helper()
	if got := h.commandLog(); !slices.Equal(got, want) {
		h.t.Errorf("log:\n got %v\nwant %v\n%s", got, want, &h.stderr)
	}
}

// A command that ignores SIGTERM is killed after its notice, and keeps its shard until then.
func TestShardIsKeptUntilItsCommandIsKilled(t *testing.T) {
	shardHost(t, func(t *testing.T, h *virtualHost, start logEntry) {
		left := h.elapsed()
		h.signal(syscall.SIGUSR1)
		h.sleepUntil(left)
		h.signal(syscall.SIGTERM)
		acquire(t, h.other, shard.Key("k", 0), nil)
		if granted := h.elapsed(); granted != left+8*sec {
			t.Errorf("the shard was free %v after the signal", granted-left)
		}
		if code := <-h.code; code != 0 {
			t.Errorf("exit code %d", code)
		}
		h.expectCommandLog(start, logEntry{"forward user defined signal 1", left},
			logEntry{"SIGTERM", left}, logEntry{"SIGKILL", left + 8*sec}, logEntry{"dlm exits", left + 8*sec})
	})
}

// The loss of the shard or of the membership stops the command as any loss does, and the
// member carries on.
func TestShardIsLost(t *testing.T) {
	for _, key := range []string{shard.Key("k", 0), shard.MembersKey("k")} {
		shardHost(t, func(t *testing.T, h *virtualHost, start logEntry) {
			if _, err := h.other.ForceRelease(t.Context(), key, 0); err != nil {
				t.Fatal(err)
			}
			lost := h.nextNews()
			h.sleepUntil(lost + 250*ms)
			h.expectCommandLog(start, logEntry{"SIGTERM", lost}, logEntry{"SIGKILL", lost + 250*ms})
			h.sleepUntil(lost + time.Minute)
			if events := h.commandLog(); len(events) != 4 || events[3].what != "start" {
				t.Errorf("after the loss of %s, the log is %v, want another start", key, events)
			}
			h.signal(syscall.SIGTERM)
			<-h.code
		})
	}
}

// nextNews returns the time of the second entry of the command's log, a moment after it.
func (h *virtualHost) nextNews() time.Duration {
	for h.sleepUntil(h.elapsed()); len(h.commandLog()) < 2; {
		h.sleepUntil(h.elapsed() + 10*ms)
	}
	return h.commandLog()[1].at
}

// Without renewals, the command is gone before its shard can have another owner.
func TestShardIsNotRenewed(t *testing.T) {
	shardHost(t, func(t *testing.T, h *virtualHost, start logEntry) {
		h.fail(errStoreDown)
		successor := acquire(t, h.other, shard.Key("k", 0), nil)
		events := h.commandLog()
		if len(events) != 3 || events[2].what != "SIGKILL" || !h.began.Add(events[2].at).Before(successor.AcquiredAt) {
			t.Errorf("the shard had a new owner at %v, and the log is %v", h.elapsed(), events)
		}
		h.fail(nil)
		h.signal(syscall.SIGTERM)
		<-h.code
	})
}

// A command that fails is started again. The member leaves with its code only at a limit that the
// user has set, or if it has never worked.
func TestShardCommandKeepsFailing(t *testing.T) {
	const failures = 20
	for _, c := range []struct {
		flags        string
		worksFor     time.Duration
		code, starts int
	}{
		{"", time.Minute, 0, failures},
		{"--max-failures 4", time.Minute, 3, 4},
		{"", 0, 3, 10},
		{"--max-failures -1", 0, 0, failures},
	} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			h.run("--shards 1 " + c.flags)
			h.sleepUntil(c.worksFor)
			for start := range c.starts {
				for len(h.commandLog()) == start {
					h.sleepUntil(h.elapsed() + 50*ms)
				}
				if last := h.commandLog()[start]; last.what != "start" {
					t.Fatalf("%+v: %v after %d starts", c, last, start)
				}
				h.running().exit(3)
			}
			h.sleepUntil(h.elapsed())
			if c.code == 0 {
				h.signal(syscall.SIGTERM)
			}
			if code := <-h.code; code != c.code || isMessage(h.stderr.String(), "keeps failing") != (code != 0) {
				t.Errorf("%+v: exit code %d:\n%s", c, code, &h.stderr)
			}
		})
	}
}

func TestLsShowsPoolsAndGroups(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	m := manager(t, store)
	acquire(t, m, "gpus/a", nil)
	if _, _, err := dlm.AcquireAny(t.Context(), m, "gpus", []string{"a", "b"}, time.Minute, nil); err != nil {
		t.Fatal(err)
	}
	acquire(t, m, "gpus", &dlm.AcquireOptions{Label: "waiter+pool"})
	name := shard.NewName("web1")
	acquire(t, m, shard.MembersKey("orders"), &dlm.AcquireOptions{Shared: true, Label: name.MemberLabel(6)})
	for _, n := range []int{0, 1, 2, 5} {
		acquire(t, m, shard.Key("orders", n), &dlm.AcquireOptions{Label: string(name)})
	}
	const want = `
POOL  ITEM  HOLDER  STATE
gpus  a     tester  out of service
gpus  b     tester  in use
gpus  -     -       1 waiting

GROUP   MEMBER  STATE    COUNT  SHARDS
orders  web1    active   4/6    0-2,5
orders  -       unowned  2/6    3-4
`
	if out := ok(t, store, "ls"); !strings.HasSuffix(out, want) {
		t.Errorf("got\n%s", out)
	}
	if out := ok(t, store, "ls", "orders/m"); strings.Contains(out, "GROUP") {
		t.Errorf("a part of a group is shown as the whole:\n%s", out)
	}
	out := ok(t, store, "ls", "--json")
	for _, want := range []string{`"pool":"gpus","item":"b"}`, `"group":"orders"}`, `"group":"orders","shard":0,"member":"web1"}`} {
		if !strings.Contains(out, want) {
			t.Errorf("the JSON lacks %s: %s", want, out)
		}
	}
}
