package raftlock

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
)

// fsm connects the state machine to the Raft library.
type fsm struct {
	ctx  context.Context // nothing is applied after it ends
	halt func(error)

	mu      sync.RWMutex
	machine *state.Machine
	holds   *holdRecorder // nil without Config.Journal and Config.OnHoldEnd
}

func newFSM(ctx context.Context, halt func(error)) *fsm {
	return &fsm{ctx: ctx, halt: halt, machine: state.New()}
}

// Apply returns a state.Outcome. An entry that it cannot read halts the node,
// because skipping it would make the members disagree.
func (f *fsm) Apply(l *raft.Log) any {
	entry, err := state.DecodeEntry(l.Data)
	if err != nil {
		f.halt(fmt.Errorf("at index %d: %w", l.Index, err))
	}
	if f.ctx.Err() != nil {
		return state.Outcome{Err: errStopped}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.holds != nil {
		return f.holds.apply(f.machine, l, entry)
	}
	return f.machine.Apply(l.Index, l.Term, entry)
}

func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	if f.ctx.Err() != nil { // Apply may have skipped entries
		return nil, errStopped
	}
	return f.startSnapshot(), nil
}

func (f *fsm) Restore(r io.ReadCloser) error {
	var machine *state.Machine
	data, err := io.ReadAll(r)
	if err == nil {
		machine, err = state.Load(data)
	}
	if err != nil {
		f.halt(err)
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.machine = machine
	if f.holds != nil {
		f.holds.restored = true
	}
	return nil
}

// startSnapshot leaves the copying to Persist, during which entries are applied.
func (f *fsm) startSnapshot() fsmSnapshot {
	f.mu.RLock()
	machine := f.machine
	f.mu.RUnlock()
	return fsmSnapshot{machine.StartSnapshot(&f.mu)}
}

func (f *fsm) copyState() *state.Snapshot { return f.startSnapshot().Finish() }

func (f *fsm) Copy() (data []byte, index uint64) {
	snapshot := f.copyState()
	return snapshot.Encode(), snapshot.Index()
}

func (f *fsm) Applied() uint64 { return f.stats().Index }

func (f *fsm) query(q state.Query) []driver.KeyInfo {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.machine.Query(q)
}

func (f *fsm) stats() state.Stats {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.machine.Stats()
}

func (f *fsm) lastToken() int64 {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.machine.LastToken()
}

// needsTick reports whether an empty entry would have a use.
func (f *fsm) needsTick(clock state.Clock) bool {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.machine.Stats().NeedsTicks() || f.machine.CanForget(clock, time.Now())
}

func (f *fsm) newClock(term uint64) state.Clock {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.holds != nil {
		f.holds.ledTerm.Store(term)
	}
	return f.machine.NewClock(term, time.Now())
}

type fsmSnapshot struct{ *state.PendingSnapshot }

// Persist writes the snapshot. The library closes or cancels the sink.
func (s fsmSnapshot) Persist(sink raft.SnapshotSink) error {
	_, err := sink.Write(s.Finish().Encode())
	return err
}

func (s fsmSnapshot) Release() { s.Cancel() }
