package engine

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// surveyPause separates a slow leader's attempts to find a successor.
const surveyPause = 5 * time.Second

var errStalled = errors.New("a commit is overdue")

// Leadership writes the log for one period in which this node leads. It gives up
// the office if the node's disk holds the cluster back. One goroutine uses it.
type Leadership struct {
	raft     *Raft
	resign   func()    // makes the caller stop serving as the leader
	surveyed time.Time // when YieldIfSlow last looked for a successor, or zero
}

// Lead begins a period of leadership. If a commit stalls, resign is called from
// another goroutine, while that commit is still blocked.
func (r *Raft) Lead(resign func()) *Leadership { return &Leadership{raft: r, resign: resign} }

// Barrier waits until the entries of earlier leaders have been applied.
func (l *Leadership) Barrier() error {
	return l.withWatchdog(func() error { return l.raft.Barrier(0).Error() })
}

// Commit replicates and applies an entry, and returns the state machine's response.
func (l *Leadership) Commit(entry []byte) (response any, err error) {
	err = l.withWatchdog(func() error {
		future := l.raft.Apply(entry, 0)
		if err := future.Error(); err != nil {
			return err
		}
		response = future.Response()
		return nil
	})
	return response, err
}

// withWatchdog runs a commit. Heartbeats bypass the leader's disk, so a leader
// with a stalled disk would stay in office. Once the watchdog gives up on the
// commit, the transport withholds them, and the followers elect another node.
func (l *Leadership) withWatchdog(commit func() error) error {
	r := l.raft
	timeout := r.cfg.Timing.StallTimeout()
	pending, finish := context.WithCancel(context.Background())
	resigned := make(chan bool, 1)
	watchdog := time.AfterFunc(timeout, func() {
		defer close(resigned)
		if !r.awaitOverdueCommit(pending) {
			r.stalled.Store(true)
			l.resign()
			r.cfg.Logger.Warn("a commit is overdue; giving up leadership", "timeout", timeout)
			resigned <- true
		}
	})

	err := commit()
	finish()

	fired := !watchdog.Stop()
	if fired && <-resigned {
		r.stalled.Store(false)
		r.cfg.LeaderChanged() // KnownLeader has hidden every change while the node was stalled
		return errStalled
	}
	return err
}

// awaitOverdueCommit waits while this node is the best leader that the cluster can
// have. It reports whether the commit finished, which ends the context.
func (r *Raft) awaitOverdueCommit(pending context.Context) bool {
	deadline := time.Now().Add(r.cfg.Timing.diskTimeout())
	for pending.Err() == nil && time.Now().Before(deadline) {
		s := r.surveyVoters(pending)
		// A voter that is writing may be the one that the commit waits for.
		s.faster = slices.DeleteFunc(s.faster, func(v probedVoter) bool { return v.health.Writing })
		if s.canDoBetter() || 1+s.reachable < s.majority {
			break
		}
		sleep(pending, r.cfg.Timing.Heartbeat)
	}
	return pending.Err() != nil
}

// YieldIfSlow transfers the leadership if this node's disk stays slow and others
// can do better. No commit may be in progress.
//
// turn is the semaphore of one that serializes transfers and membership changes.
// YieldIfSlow does nothing while that is taken.
func (l *Leadership) YieldIfSlow(ctx context.Context, turn chan struct{}) {
	r := l.raft
	if !r.disk.staysSlow() || time.Since(l.surveyed) < surveyPause {
		return
	}
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	default:
		return
	}

	// Calls wait during the survey, so it may take only as long as one more write.
	latency := r.disk.latency()
	ctx, cancel := context.WithTimeout(ctx, latency)
	defer cancel()
	s := r.surveyVoters(ctx)
	first := l.surveyed.IsZero()
	l.surveyed = time.Now()
	if !s.canDoBetter() {
		if first {
			r.cfg.Logger.Warn("the disk is slow, and no majority of faster nodes can take over; clients may need a longer timeout", "write_latency", latency)
		}
		return
	}

	// The library can block forever in a transfer to a node that is behind.
	best := slices.MaxFunc(s.faster, func(a, b probedVoter) int { return a.health.Compare(b.health) })
	if best.health.LastIndex < r.LastIndex() {
		return
	}
	r.cfg.Logger.Warn("the disk is slow; transferring leadership", "write_latency", latency, "to", best.Name)
	if err := r.LeadershipTransferToServer(best.RaftID(), best.RaftAddr()).Error(); err != nil {
		r.cfg.Logger.Warn("the leadership transfer failed", "error", err)
	}
}

// TickInterval returns how often an idle leader may commit an entry. It is longer
// on a disk that stays slow, which such entries would otherwise occupy.
func (l *Leadership) TickInterval() time.Duration {
	r := l.raft
	if r.disk.staysSlow() {
		return max(r.cfg.Timing.Heartbeat, 4*r.disk.latency())
	}
	return r.cfg.Timing.Heartbeat
}

// survey is what a leader has learned about the other voters.
type survey struct {
	majority  int           // of all voters, including the leader
	reachable int           // the other voters that responded
	faster    []probedVoter // those whose disks are much faster than the leader's, or not slow
}

// probedVoter is a voter and its response to a probe.
type probedVoter struct {
	Endpoint
	health Health
	err    error
}

// canDoBetter reports whether another leader would commit sooner. It would not if
// its majority needed a slow disk, and that disk would also delay the election.
func (s survey) canDoBetter() bool { return len(s.faster) >= s.majority }

func (r *Raft) surveyVoters(ctx context.Context) survey {
	others := r.probeOtherVoters(ctx)
	s := survey{majority: majorityOf(1 + len(others))}
	limit := max(r.disk.latency(), r.cfg.Timing.slowWrite()) / 2
	for _, v := range others {
		if v.err != nil {
			continue
		}
		s.reachable++
		if v.health.WriteLatency <= limit {
			s.faster = append(s.faster, v)
		}
	}
	return s
}

func (r *Raft) probeOtherVoters(ctx context.Context) []probedVoter {
	others := slices.DeleteFunc(r.voters(), func(v Endpoint) bool { return v.ID == r.cfg.Self.ID })
	results := make([]probedVoter, len(others))
	var probes sync.WaitGroup
	for i, voter := range others {
		probes.Go(func() {
			health, err := r.cfg.Peers.Probe(ctx, voter)
			results[i] = probedVoter{voter, health, err}
		})
	}
	probes.Wait()
	return results
}
