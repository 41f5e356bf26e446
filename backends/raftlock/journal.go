package raftlock

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/backend/tokenoffset"
)

// Journal receives the holds in the order of the log. [history.Recorder] implements it,
// and documents the methods. None may block. After a restart, entries are repeated with
// the same times: those of the leader that appended them.
type Journal interface {
	Begin(pos history.Position)
	Apply(pos history.Position, holds []history.Hold)
	Restore(pos history.Position, open []history.Hold)
	Amend(h history.Hold)
	Gap(g history.Gap)
}

// minOutage is the shortest silence of the log that counts as an outage. The command tries to
// release its lock for longer than that, and an election takes less.
const minOutage = 3 * time.Second

// holdRecorder passes the changes of the state machine on. fsm.mu guards it.
type holdRecorder struct {
	journal Journal            // or nil
	onEnd   func(history.Hold) // or nil
	ledTerm atomic.Uint64      // the latest term in which this process led
	// outage is the time between two entries that shows one. While any key is held, a leader
	// appends an entry at least once per heartbeat timeout.
	outage time.Duration

	restored bool      // the journal has yet to learn that the state came from a snapshot
	latest   time.Time // of the last entry
	// pauseBegan is zero unless grants are paused. The journal then has a gap up to pauseNoted.
	pauseBegan, pauseNoted time.Time
}

func newHoldRecorder(cfg *Config, nodeID string) *holdRecorder {
	r := &holdRecorder{onEnd: cfg.OnHoldEnd, outage: max(minOutage, 2*cfg.HeartbeatTimeout)}
	if cfg.Journal != nil {
		r.journal = cfg.Journal(nodeID)
	}
	if r.journal == nil && r.onEnd == nil {
		return nil
	}
	return r
}

func (r *holdRecorder) apply(m *state.Machine, l *raft.Log, e *state.Entry) state.Outcome {
	previous := r.latest
	r.latest = l.AppendedAt.Round(0)
	if !r.restored && !previous.IsZero() && r.latest.Sub(previous) > r.outage {
		r.noteOutage(m, previous, startsCluster(e))
	}
	if r.restored && r.journal != nil { // only an entry relates the snapshot to the wall clock
		at, open := m.OpenHolds(e, r.latest)
		r.journal.Restore(history.Position{Index: m.Stats().Index, Time: at}, open)
	}
	r.restored = false
	outcome, changes := m.RecordHolds(l.Index, l.Term, e, r.latest)
	if r.onEnd != nil && l.Term == r.ledTerm.Load() {
		for i := range changes.Holds {
			if changes.Holds[i].Outcome != history.Held {
				r.onEnd(changes.Holds[i])
			}
		}
	}
	if r.journal == nil {
		return outcome
	}
	pos := history.Position{Index: l.Index, Time: r.latest}
	if changes.First {
		r.journal.Begin(pos)
	}
	r.journal.Apply(pos, changes.Holds)
	for _, h := range changes.Amendments {
		r.journal.Amend(h)
	}
	r.notePause(changes.Paused)
	return outcome
}

// A pause is recorded in parts that grow with its age, between these lengths.
const minPausePart, maxPausePart = 5 * time.Second, 10 * time.Minute

// notePause records a gap while another cluster's leases may run. It does so in parts, because
// an operator can shorten the pause, and a gap cannot be taken back. The log has an entry per
// heartbeat timeout during a pause.
func (r *holdRecorder) notePause(remaining time.Duration) {
	if remaining == 0 {
		r.pauseBegan = time.Time{}
		return
	}
	if r.pauseBegan.IsZero() {
		r.pauseBegan, r.pauseNoted = r.latest, r.latest
	}
	part := min(max(r.latest.Sub(r.pauseBegan), minPausePart), maxPausePart, remaining)
	end := r.latest.Add(part)
	if r.pauseNoted.Sub(r.latest) > minPausePart/2 || end.Sub(r.pauseNoted) < time.Millisecond {
		return
	}
	r.journal.Gap(history.Gap{Kind: history.GapOffline, From: r.pauseNoted, To: end})
	r.pauseNoted = end
}

// noteOutage records a gap if a key was held while the log was silent. The log is complete,
// but the holder could neither release the key nor report its exit code. It also does after a
// start of all nodes, whose directories may have been put back from a snapshot.
func (r *holdRecorder) noteOutage(m *state.Machine, since time.Time, started bool) {
	held := m.NoteOutage()
	if (held || started) && r.journal != nil {
		r.journal.Gap(history.Gap{Kind: history.GapOffline, From: since, To: r.latest})
	}
}

// SyncJournal waits until [Config.Journal] has received all that the cluster committed
// before the call. If that fails, as it does without a leader, it returns the time of
// the last entry that the journal has received, or zero if there was none.
func (n *Node) SyncJournal(ctx context.Context) (upTo time.Time, err error) {
	if _, known := n.leader(); !known {
		err = n.unavailable(ctx)
	} else {
		err = n.catchUp(ctx)
	}
	n.fsm.mu.RLock()
	defer n.fsm.mu.RUnlock()
	if n.fsm.holds != nil {
		upTo = n.fsm.holds.latest
	}
	return upTo, err
}

// MemberIDs returns the IDs of the cluster's members as this node knows them, without using
// the network. They are the [history.Query.Recorders] of a journal that the nodes share.
func (n *Node) MemberIDs() []string {
	var ids []string
	for _, m := range n.members() {
		ids = append(ids, m.ID)
	}
	return ids
}

// ReportHold adds h.ExitStatus and h.Reason to the journals of all nodes, for the hold
// with h.Key, h.Token and h.Owner. h.Planned says that the lease is meant to run out,
// so that its expiry is no loss. The call has no effect on the lock.
func (b *Backend) ReportHold(ctx context.Context, h history.Hold) error {
	token, ok := tokenoffset.Offset(b.offset).Remove(h.Token)
	if !ok {
		return nil // as for any hold that the cluster does not know
	}
	h.Token = token
	if err := b.apply(ctx, state.ReportOp(h)).Err; !errors.Is(err, driver.ErrLost) {
		return err
	}
	return nil
}
