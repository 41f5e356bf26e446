package raftlock_test

import (
	"fmt"
	"math/bits"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/tests/servers"
)

type role int

const (
	spare   role = iota
	joining      // it may count towards the cluster's size, but its vote cannot be relied on
	voter        // on an intact disk
)

// host is a machine, and what the operator knows about it.
type host struct {
	*servers.DLM
	name, addr string // addr is the peer address
	role       role
	up, slow   bool
	misled     bool      // it runs with the wrong peers
	peers      []string  // as it was started
	stored     []*host   // the members whose current address is in its log
	stopped    time.Time // most recently
}

func (h *host) working() bool { return h.up && !h.slow && !h.misled }

func (h *host) knows(other *host) bool {
	return h == other || slices.Contains(h.peers, other.addr) || slices.Contains(h.stored, other)
}

func (h *host) String() string {
	var text strings.Builder
	text.WriteString(h.name)
	for i, applies := range []bool{h.role == joining, !h.up, h.slow, h.misled} {
		if applies {
			text.WriteString([]string{"/joining", "/down", "/slow", "/misled"}[i])
		}
	}
	return text.String()
}

func where(hosts []*host, keep func(*host) bool) []*host {
	return slices.DeleteFunc(slices.Clone(hosts), func(h *host) bool { return !keep(h) })
}

func (o *operator) members() []*host {
	return where(o.hosts, func(h *host) bool { return h.role != spare })
}

func (o *operator) voters() []*host {
	return where(o.hosts, func(h *host) bool { return h.role == voter })
}

func (o *operator) majority() []*host { return majorityOf(o.members()) }

// majorityOf returns a majority of working voters that know each other's addresses, or nil.
func majorityOf(members []*host) []*host {
	for mask := range uint(1) << len(members) {
		if bits.OnesCount(mask) != len(members)/2+1 {
			continue
		}
		set := where(members, func(h *host) bool { return mask>>slices.Index(members, h)&1 == 1 })
		if !slices.ContainsFunc(set, func(h *host) bool { return h.role != voter || !h.working() || len(where(set, h.knows)) < len(set) }) {
			return set
		}
	}
	return nil
}

// awaitMembers waits until each working member that knows one of the majority
// votes, and has the others at their addresses.
func (o *operator) awaitMembers(majority []*host) {
	joined := where(o.members(), func(h *host) bool { return h.working() && slices.ContainsFunc(majority, h.knows) })
	for _, h := range joined {
		o.until(h.name+" is ready and has the members", func() error {
			if !h.Running() {
				o.t.Fatalf("%s has exited", h.name)
			}
			if err := h.Ready(); err != nil {
				return err
			}
			return o.checkMembership(h.Status(), joined)
		})
		h.role = voter
		known := slices.Concat(joined, h.stored, majority[0].stored)
		h.stored = where(o.members(), func(m *host) bool { return slices.Contains(known, m) })
	}
	o.settled = true
}

// checkMembership requires each voter once, and no member that should be gone.
func (o *operator) checkMembership(status servers.DLMStatus, joined []*host) error {
	expected := o.members()
	for _, m := range status.Members {
		i := slices.IndexFunc(expected, func(h *host) bool { return h.name == m.Name })
		if i < 0 || slices.Contains(joined, expected[i]) && (!m.Voter || m.Address != expected[i].addr) {
			return fmt.Errorf("unexpected %+v in %+v", m, status.Members)
		}
		expected = slices.Delete(expected, i, i+1)
	}
	if missing := where(expected, func(h *host) bool { return h.role == voter || slices.Contains(joined, h) }); len(missing) > 0 {
		return fmt.Errorf("%v missing from %+v", missing, status.Members)
	}
	return nil
}

// until polls a check. The limit only ends a test that hangs.
func (o *operator) until(what string, check func() error) {
	for start := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		err := check()
		if err == nil {
			return
		}
		if time.Since(start) > time.Minute {
			o.t.Fatalf("never happened: %s: %v; members: %v", what, err, o.members())
		}
	}
}

// restoreMajority restarts no more voters than a majority needs. It begins with the
// one that has been down the longest, whose membership is the most outdated.
func (o *operator) restoreMajority() {
	voters := o.voters()
	slices.SortStableFunc(voters, func(a, b *host) int { return a.stopped.Compare(b.stopped) })
	broken := where(voters, func(h *host) bool { return !h.working() })
	for _, h := range append(broken, voters...) {
		if o.majority() == nil && (!h.working() || len(where(voters, h.knows)) < len(voters)) {
			o.restart(h)
		}
	}
}

func (o *operator) repairAll() {
	o.restoreMajority()
	o.settle()
	for _, h := range o.members() {
		if !h.working() || !slices.ContainsFunc(o.majority(), h.knows) {
			o.restart(h)
		}
	}
	o.settle()
}

func (o *operator) touch() { o.changed, o.settled = time.Now(), false }

func (o *operator) restart(h *host) {
	o.stop(h)
	o.launch(h)
}

// launch starts a host with the addresses of all members.
func (o *operator) launch(h *host) { o.launchWith(h, addrsOf(o.members())) }

func addrsOf(hosts []*host) []string {
	return apiconv.Map(hosts, func(h *host) string { return h.addr })
}

// launchWith returns when the node serves or has exited.
func (o *operator) launchWith(h *host, peers []string, args ...string) {
	if len(peers) > 0 {
		args = append(args, "--peers="+strings.Join(peers, ","))
	}
	o.logf("start %s at %s %s", h.name, h.addr, strings.Join(args, " "))
	o.touch()
	h.up, h.peers = true, peers
	o.awaitLog([]*host{h}, "msg=serving", func() {
		h.StartWith(program, slices.Concat([]string{"--name", h.name, "--peer-listen", h.addr}, o.tlsFlags(h), args)...)
	})
}

// awaitLog calls cause, and waits until each host has logged a text again or has exited.
func (o *operator) awaitLog(hosts []*host, text string, cause func()) {
	count := func(h *host) int { return strings.Count(h.Log(), text) }
	before := apiconv.Map(hosts, count)
	cause()
	for i, h := range hosts {
		servers.Until(o.t, h.name+" logs "+text, func() bool { return count(h) > before[i] || !h.Running() })
	}
}

func (o *operator) tlsFlags(h *host) []string {
	file := func(name string) string { return filepath.Join(o.certs, h.name, name) }
	return []string{"--peer-cert", file("peer.crt"), "--peer-key", file("peer.key"), "--peer-ca", file("ca.crt")}
}

// stop sends SIGTERM or SIGKILL to a host that is up.
func (o *operator) stop(h *host) {
	if h.working() && h.role != spare && o.chance(2) {
		o.logf("terminate %s", h.name)
		h.Terminate()
		h.up, h.stopped = false, time.Now()
		o.touch()
	}
	o.kill(h)
}

func (o *operator) kill(h *host) {
	if !h.up {
		return
	}
	o.logf("kill %s", h.name)
	if !h.Running() && h.role != spare && !h.misled {
		o.t.Fatalf("%s has exited", h.name)
	}
	h.Kill()
	h.Disk().SetSyncDelay(0)
	h.up, h.slow, h.misled, h.stopped = false, false, false, time.Now()
	o.touch()
}

// move gives a stopped host another address.
func (o *operator) move(h *host, addr string) {
	o.logf("move %s from %s to %s", h.name, h.addr, addr)
	h.addr = addr
	o.forget(h)
}

// erase empties the disk of a stopped host.
func (o *operator) erase(h *host) {
	o.logf("erase the disk of %s", h.name)
	o.must(os.RemoveAll(h.DataDir()))
	h.stored = nil
	o.forget(h)
}

func (o *operator) forget(h *host) {
	for _, other := range o.hosts {
		other.stored = where(other.stored, func(known *host) bool { return known != h })
	}
}

// run runs the dlm command.
func (o *operator) run(args ...string) error {
	o.logf("dlm %s", strings.Join(args, " "))
	if out, err := servers.ChildCommand(o.t.Context(), program, args...).CombinedOutput(); err != nil {
		o.logf("%v: %s", err, strings.TrimSpace(string(out)))
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

func (o *operator) mustRun(args ...string) { o.must(o.run(args...)) }

func (o *operator) must(err error) {
	o.t.Helper()
	if err != nil {
		o.t.Fatal(err)
	}
}

// administer repeats a dlm cluster command until it succeeds or has had its effect.
// An election can interrupt it at any time, and leaves its outcome unknown.
func (o *operator) administer(via *host, done func(servers.DLMStatus) bool, args ...string) {
	o.until(fmt.Sprint("dlm cluster ", args), func() error {
		err := o.run(append([]string{"--backend=dlm://" + via.Addr(), "cluster"}, args...)...)
		if err != nil && via.Ready() == nil && done(via.Status()) {
			return nil
		}
		return err
	})
	o.touch()
}
