package raftlock_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/internal/verify/verifytest"
	"github.com/go-dlm/dlm/tests/servers"
)

const (
	minMembers, maxMembers = 3, 5
	// leaderLimit is how long a connected majority may go without a leader and a grant.
	leaderLimit = 30 * time.Second
)

// operator changes a cluster at random, and tracks what the cluster can then do.
// Its choices depend only on the seed.
type operator struct {
	t     *testing.T
	rnd   *rand.Rand
	start time.Time

	hosts    []*host
	certs    string // the directory of dlm cluster init
	foreign  string // the peer address of another cluster
	workload *verify.Run
	probes   *prober

	changed     time.Time // when a node was last started, stopped or slowed
	counts      map[string]int
	overlaps    struct{ nodeDown, noMajority, unsettled int }
	settled     bool
	waits       int
	lasting     int // the grants that checkLedger has found
	longestWait time.Duration
}

// Each round has every action once, in random order. See docs/chaos.md.
func TestOperator(t *testing.T) {
	t.Parallel()
	seed := operatorSeed(t)
	t.Logf("DLM_TEST_SEED=%d", seed)
	o := newOperator(t, seed)
	o.workload = verifytest.Start(t, verify.Config{Store: "raft", Open: o.open, Seed: seed, Rate: longtest.Pick(20.0, 100), ProbeRate: 3})
	defer o.report()
	o.probes.takeHeldKey(o.members())
	o.probes.start(o.hosts)
	defer func() { o.probes.stop() }()
	length := chaosDuration(t, longtest.Pick(0, 5*time.Minute))
	for round := 0; round == 0 || time.Since(o.start) < length; round++ {
		if round%5 == 1 { // so that members also start and catch up from snapshots
			o.fillLog()
		}
		o.round()
	}
	o.repairAll()
	o.probes.stop()
	verifytest.Finish(t, o.workload)
	o.checkLedger()
	if held := o.workload.Progress().Contended; min(held, o.lasting) < o.waits {
		t.Errorf("the run did too little: %d contended and %d lasting grants", held, o.lasting)
	}
}

// checkLedger requires the cluster to have all lasting grants that it has acknowledged.
// It is called once for each cluster, when the probes have stopped.
func (o *operator) checkLedger() {
	verifyLedger(o.t, o.probes.ledger, o.members()[0].DLM)
	o.lasting += o.probes.ledger.Len()
}

func operatorSeed(t *testing.T) uint64 {
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("DLM_TEST_SEED"), "1"), 10, 64)
	if err != nil {
		t.Fatalf("DLM_TEST_SEED: %v", err)
	}
	return seed
}

func newOperator(t *testing.T, seed uint64) *operator {
	o := &operator{
		t: t, rnd: rand.New(rand.NewPCG(seed, 0)), start: time.Now(), counts: map[string]int{},
		certs: filepath.Join(t.TempDir(), "cluster"), foreign: servers.FreeAddr(t), probes: &prober{t: t, ledger: new(verifytest.Ledger)},
	}
	args := []string{"cluster", "init", o.certs}
	for i := range maxMembers + 2 { // one for a replacement, and one that stays spare
		h := &host{DLM: servers.NewDLM(t), name: fmt.Sprint("n", i+1), addr: servers.FreeAddr(t)}
		o.hosts, args = append(o.hosts, h), append(args, fmt.Sprintf("--node=%s=%s.test", h.name, h.name))
	}
	t.Cleanup(o.saveLogs)
	o.mustRun(args...)
	servers.NewDLM(t).StartWith(program, append(o.tlsFlags(o.hosts[0]), "--peer-listen", o.foreign)...)
	for _, h := range o.hosts[:minMembers] {
		h.role = joining
	}
	for _, h := range o.members() {
		o.launch(h)
	}
	o.awaitMembers(o.members())
	return o
}

// open returns a client of all hosts. It stays with the first cluster that it meets.
func (o *operator) open(ctx context.Context, _ verify.Target) (verify.Client, error) {
	b, err := remotelock.New(ctx, apiconv.Map(o.hosts, (*host).Addr), nil)
	if err != nil {
		return nil, err
	}
	return verifytest.MixTTLs(b)
}

// round prefers actions that need no repair first.
func (o *operator) round() {
	possible := func(i int) bool { return operatorActions[i].needs == nil || operatorActions[i].needs(o) }
	for due := o.rnd.Perm(len(operatorActions)); len(due) > 0; {
		if working := where(o.members(), (*host).working); len(working) == len(o.members()) && o.chance(3) {
			o.stop(o.pick(working))
		}
		if !slices.ContainsFunc(due, possible) {
			o.repairAll()
		}
		next := slices.IndexFunc(due, possible)
		o.step(operatorActions[due[next]])
		due = slices.Delete(due, next, next+1)
	}
}

// step does an action. It leaves some of the damage for the next ones to meet.
func (o *operator) step(a operatorAction) {
	if o.t.Failed() {
		o.t.FailNow()
	}
	defer o.workload.Fault(a.name)()
	o.do(a)
	if o.majority() == nil && !o.chance(3) {
		o.restoreMajority()
	}
	if o.majority() == nil || o.chance(4) {
		time.Sleep(time.Duration(o.rnd.Int64N(int64(time.Second))))
		return
	}
	o.settle()
	for _, h := range o.members() {
		if !h.working() && o.chance(3) {
			o.restart(h)
		}
	}
}

func (o *operator) do(a operatorAction) {
	o.logf("== %s; %v", a.name, o.members())
	o.counts[a.name]++
	switch {
	case o.majority() == nil:
		o.overlaps.noMajority++
	case slices.ContainsFunc(o.members(), func(h *host) bool { return !h.working() }):
		o.overlaps.nodeDown++
	case !o.settled:
		o.overlaps.unsettled++
	}
	a.do(o)
}

// settle requires a leader and a grant from the majority, and then a vote for each
// member that can find it.
func (o *operator) settle() {
	if o.settled {
		return
	}
	majority := o.majority()
	for i := 0; !o.probes.probe(o.t.Context(), majority[i%len(majority)]); i++ {
		if time.Since(o.changed) > leaderLimit {
			break
		}
		time.Sleep(50 * time.Millisecond)
	}
	wait := time.Since(o.changed)
	o.waits, o.longestWait = o.waits+1, max(o.longestWait, wait)
	if wait > leaderLimit {
		o.t.Fatalf("no leader and grant within %v from the majority %v", leaderLimit, majority)
	}
	o.logf("a leader and a grant after %v", wait.Round(time.Millisecond))
	o.awaitMembers(majority)
}

func (o *operator) report() {
	var counts []string
	for _, a := range operatorActions {
		counts = append(counts, fmt.Sprint(a.name, " ", o.counts[a.name]))
	}
	o.t.Logf("actions: %s", strings.Join(counts, ", "))
	o.t.Logf("of these, %d without a majority, %d with a node out of order, and %d more while a change was in progress",
		o.overlaps.noMajority, o.overlaps.nodeDown, o.overlaps.unsettled)
	o.t.Logf("grants: %d to the workload, %d to fresh clients", o.workload.Progress().Acquired, o.probes.grants.Load())
	o.t.Logf("longest of %d waits for a leader and a grant: %v", o.waits, o.longestWait.Round(time.Millisecond))
}

func (o *operator) saveLogs() {
	if !o.t.Failed() {
		return
	}
	dir, err := os.MkdirTemp("", "dlm-operator-")
	for _, h := range o.hosts {
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, h.name+".log"), []byte(h.Log()), 0o600)
		}
	}
	if err != nil {
		o.t.Fatalf("saving the nodes' logs: %v", err)
	}
	o.t.Logf("the nodes' logs are in %s", dir)
}

func (o *operator) logf(format string, args ...any) {
	fmt.Fprintf(o.t.Output(), "%s %s\n", time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

// chance is true once in n calls.
func (o *operator) chance(n int) bool { return o.rnd.IntN(n) == 0 }

func (o *operator) shuffled(hosts []*host) []*host {
	o.rnd.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
	return hosts
}

func (o *operator) pick(hosts []*host) *host { return hosts[o.rnd.IntN(len(hosts))] }
