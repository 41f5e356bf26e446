package raftlock

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
)

// The library labels a snapshot with the last index that it has passed to Apply. After a
// restart from that snapshot, the node would lack the grants of the skipped entries.
func TestHaltedNodeAppliesAndSnapshotsNothing(t *testing.T) {
	entry := func(index uint64) *raft.Log {
		return &raft.Log{Index: index, Term: 1, Data: (&state.Entry{Term: 1}).Encode()}
	}
	for name, halt := range map[string]func(*fsm){
		"closed":              func(f *fsm) { f.halt(errStopped) },
		"unreadable entry":    func(f *fsm) { f.Apply(&raft.Log{Index: 2, Term: 1, Data: []byte("damaged")}) },
		"unreadable snapshot": func(f *fsm) { _ = f.Restore(io.NopCloser(strings.NewReader("damaged"))) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFSM(context.WithCancelCause(t.Context()))
			f.Apply(entry(1))
			snapshot, err := f.Snapshot()
			if err != nil {
				t.Fatal(err)
			}
			snapshot.Release()

			halt(f)
			if outcome := f.Apply(entry(3)).(state.Outcome); !errors.Is(outcome.Err, errStopped) {
				t.Errorf("Apply: %v, want %v", outcome.Err, errStopped)
			}
			if _, index := f.Copy(); index != 1 {
				t.Errorf("a copy of the state has the index %d, want 1", index)
			}
			if _, err := f.Snapshot(); !errors.Is(err, errStopped) {
				t.Errorf("Snapshot: %v, want %v", err, errStopped)
			}
		})
	}
}
