package patterntest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

var electionCases = []testCase{
	{"OneLeaderAfterAnother", leadInTurn},
	{"WorkStopsFirst", leadAfterWork},
	{"LossEndsTerm", leadAfterLoss},
	{"DeadLeaderIsReplaced", leadAfterDeath},
}

func elections(t *testing.T, cfg *Config) { runCases(t, cfg, electionCases) }

// electionKey is what nodes campaign for.
const electionKey = "leader"

// poll checks the terms of all nodes in a case.
type poll struct {
	s *stage
	// forced reports that a leader is removed by force, so that its successor can start
	// before it notices.
	forced bool

	mu      sync.Mutex
	last    int64           // term
	leading context.Context // of that term
}

// node is one node of an election.
type node struct {
	*dlm.LeaderElection
	poll    *poll
	client  *client
	index   int
	elected chan won   // the terms that it won
	lost    chan int64 // the terms that OnLost was called for
	// hold, if not nil, keeps OnElected running after its context ends, until it is
	// closed.
	hold chan struct{}
}

// won is a term of a node.
type won struct {
	node *node
	term int64
	ctx  context.Context
}

// node starts a node that reports its terms on elected.
func (p *poll) node(index int, ttl time.Duration, elected chan won, hold chan struct{}) *node {
	p.s.Helper()
	n := &node{poll: p, client: p.s.open(nil), index: index, elected: elected, lost: make(chan int64, 100), hold: hold}
	e, err := dlm.NewLeaderElection(n.client.OptionsManager, electionKey, fmt.Sprint("node-", index), &dlm.ElectionConfig{TTL: ttl})
	if err != nil {
		p.s.Fatal(err)
	}
	n.LeaderElection = e
	if err := e.Start(p.s.ctx, &dlm.ElectionCallbacks{OnElected: n.lead, OnLost: n.lose}); err != nil {
		p.s.Fatal(err)
	}
	p.s.Cleanup(n.stop)
	return n
}

// stop stops a node that may be waiting. If the store is slow, Stop leaves the
// withdrawal to the background, which must then remove the ticket.
func (n *node) stop() {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	err := n.Stop(ctx)
	if errors.Is(err, dlm.ErrIndeterminate) {
		err = n.awaitWithdrawal(ctx)
	}
	if err != nil {
		n.poll.s.Errorf("node %d: %v", n.index, err)
	}
}

func (n *node) awaitWithdrawal(ctx context.Context) error {
	ours := func(owner string) bool { return strings.HasPrefix(owner, n.NodeID()+"/") }
	for ; ; time.Sleep(50 * time.Millisecond) {
		info, err := n.client.GetLock(ctx, electionKey)
		if err != nil {
			return fmt.Errorf("waiting for the withdrawal: %w", err)
		}
		if !slices.ContainsFunc(info.Waiters, func(w dlm.WaiterInfo) bool { return ours(w.Owner) }) &&
			!slices.ContainsFunc(info.Holders, func(h dlm.HolderInfo) bool { return ours(h.Owner) }) {
			return nil
		}
	}
}

func (n *node) lead(ctx context.Context, term int64) {
	p := n.poll
	p.mu.Lock()
	if term <= p.last {
		p.s.Errorf("term %d is not above the previous term %d", term, p.last)
	}
	if !p.forced && p.leading != nil && p.leading.Err() == nil && ctx.Err() == nil {
		p.s.Errorf("term %d began while another node is the leader", term)
	}
	p.last, p.leading = term, ctx
	p.mu.Unlock()
	n.elected <- won{n, term, ctx}
	<-ctx.Done()
	if n.IsLeader() || n.Term() != 0 {
		p.s.Error("the context has ended, but the node still leads")
	}
	if n.hold != nil {
		select {
		case <-n.hold:
		case <-p.s.ctx.Done():
		}
	}
}

func (n *node) lose(term int64) {
	if n.IsLeader() {
		n.poll.s.Errorf("OnLost for term %d, but the node still leads", term)
	}
	n.lost <- term
}

// leadInTurn checks that exactly one node leads and that observers see it. After
// StepDown, the next node in the queue leads and the old leader joins the end.
func leadInTurn(s *stage) {
	const n = 5
	p := &poll{s: s}
	elected := make(chan won, 100)
	observer := s.open(nil)
	o, err := dlm.NewLeaderElection(observer.OptionsManager, electionKey, "observer", nil)
	if err != nil {
		s.Fatal(err)
	}
	fair := observer.Properties().FairQueue
	var leader won
	for i := range n {
		nd := p.node(i, ttl, elected, nil)
		if i == 0 {
			leader = next(s, "the first election", elected)
		} else {
			next(s, "the node to join the queue", nd.client.waits)
		}
	}
	for i := range n + 1 {
		info, err := o.Leader(s.ctx)
		switch {
		case errors.Is(err, errors.ErrUnsupported): // the store cannot be read
		case err != nil:
			s.Fatal(err)
		case info != dlm.LeaderInfo{NodeID: leader.node.NodeID(), Term: leader.term}:
			s.Errorf("observed %+v, want node %d with term %d", info, leader.node.index, leader.term)
		}
		if fair && leader.node.index != i%n {
			s.Errorf("node %d leads, want node %d", leader.node.index, i%n)
		}
		before := leader.node
		if err := before.StepDown(s.ctx); err != nil {
			s.Fatal(err)
		}
		if leader.ctx.Err() == nil {
			s.Error("the leader's context is still active after StepDown")
		}
		was := leader.term
		if fair {
			leader = next(s, "the next leader", elected)
		} else { // without a fair queue, former leaders pause before they campaign again
			leader = nextWithin(s, time.Second, "the next leader", elected)
		}
		if term := next(s, "OnLost", before.lost); term != was {
			s.Errorf("OnLost for term %d, want %d", term, was)
		}
		if fair {
			next(s, "the former leader to rejoin the queue", before.client.waits)
		}
	}
}

// leadAfterWork checks that StepDown and Stop give up the leadership only after
// OnElected has returned.
func leadAfterWork(s *stage) {
	p := &poll{s: s}
	other := s.open(nil)
	for _, how := range []string{"StepDown", "Stop"} {
		elected, hold := make(chan won, 100), make(chan struct{})
		letGo := sync.OnceFunc(func() { close(hold) })
		defer letGo()
		a := p.node(0, ttl, elected, hold)
		leader := next(s, "an election", elected)
		b := p.node(1, ttl, elected, nil)
		next(s, "the node to join the queue", b.client.waits)

		ended := make(chan error, 1)
		s.workers.Go(func() {
			if how == "Stop" {
				ended <- a.Stop(s.ctx)
			} else {
				ended <- a.StepDown(s.ctx)
			}
		})
		s.over("the end of the context", leader.ctx.Done())
		if l, err := other.TryLock(s.ctx, electionKey, ttl); !errors.Is(err, dlm.ErrHeld) {
			s.Fatalf("%s: TryLock while OnElected still runs returned %v, %v; want ErrHeld", how, l, err)
		}
		select {
		case <-elected:
			s.Fatalf("%s: another node was elected while OnElected still runs", how)
		case err := <-ended:
			s.Fatalf("%s returned while OnElected still runs: %v", how, err)
		case <-time.After(100 * time.Millisecond): // time for an early hand-over to show
		}
		letGo()
		if err := next(s, how, ended); err != nil {
			s.Error(err)
		}
		if leader := next(s, "the next leader", elected); leader.node != b && other.Properties().FairQueue {
			s.Error("the node that resigned was elected ahead of a waiting node")
		}
		a.stop()
		b.stop()
	}
}

// leadAfterLoss checks that a leader whose lock was removed is told once, and that
// the next one leads.
func leadAfterLoss(s *stage) {
	const ttl = 6 * time.Second // it may learn of it at its next renewal only
	p := &poll{s: s, forced: true}
	elected := make(chan won, 100)
	a := p.node(0, ttl, elected, nil)
	leader := next(s, "the first election", elected)
	b := p.node(1, ttl, elected, nil)
	next(s, "the node to join the queue", b.client.waits)
	if err := b.client.force(s.ctx, electionKey, leader.term); errors.Is(err, errors.ErrUnsupported) {
		s.Log("the store does not support ForceRelease")
		return
	} else if err != nil {
		s.Fatal(err)
	}
	nextWithin(s, ttl/3, "the end of the context", leader.ctx.Done())
	if cause := context.Cause(leader.ctx); !errors.Is(cause, dlm.ErrLost) {
		s.Errorf("the context's cause is %v, want ErrLost", cause)
	}
	if term := next(s, "OnLost", a.lost); term != leader.term {
		s.Errorf("OnLost for term %d, want %d", term, leader.term)
	}
	next(s, "the next leader", elected)
	a.stop()
	for {
		select {
		case term := <-a.lost:
			if term == leader.term {
				s.Error("OnLost twice for one term")
			}
			continue
		default:
		}
		break
	}
}

// leadAfterDeath checks that a leader that stops renewing is replaced.
func leadAfterDeath(s *stage) {
	dead := s.open(&dlm.LockConfig{AutoRenew: dlm.Off, Label: "dead"})
	if !s.lapses(dead) {
		return
	}
	l, err := dead.TryLock(s.ctx, electionKey, lapse)
	if err != nil {
		s.Fatal(err)
	}
	elected := make(chan won, 100)
	(&poll{s: s}).node(0, ttl, elected, nil)
	if leader := nextWithin(s, lapse+pollJitter, "the next leader", elected); leader.term <= l.Token || l.Err() == nil {
		s.Errorf("term %d followed term %d, whose lock has the error %v; want a higher term and a lost lock", leader.term, l.Token, l.Err())
	}
	s.wantTakeover(l)
}
