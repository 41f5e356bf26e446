package storage

import (
	"errors"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

var errFailed = errors.New("the log has failed")

// FailStop returns a log that calls halt when it fails, and writes nothing after
// that. Before halt returns, it must have disconnected the node and stopped its
// state machine. It is then safe to hide the two failures on which the Raft
// library would panic and end the embedding program.
func FailStop(log Log, halt func(error)) Log { return &failStop{Log: log, halt: halt} }

type failStop struct {
	Log
	halt   func(error)
	failed atomic.Bool
}

func (f *failStop) check(err error) error {
	if err != nil {
		f.halt(err)
		f.failed.Store(true)
	}
	return err
}

func (f *failStop) write(do func() error) error {
	if f.failed.Load() {
		return errFailed
	}
	return f.check(do())
}

// IsMonotonic tells the Raft library that the log cannot have gaps.
func (f *failStop) IsMonotonic() bool { return true }

func (f *failStop) GetLog(index uint64, e *raft.Log) error {
	err := f.Log.GetLog(index, e)
	if errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	if f.check(err) != nil {
		*e = raft.Log{Index: index, Type: raft.LogNoop} // hidden, see FailStop
	}
	return nil
}

func (f *failStop) StoreLog(e *raft.Log) error { return f.StoreLogs([]*raft.Log{e}) }

func (f *failStop) StoreLogs(entries []*raft.Log) error {
	return f.write(func() error { return f.Log.StoreLogs(entries) })
}

func (f *failStop) DeleteRange(from, to uint64) error {
	return f.write(func() error { return f.Log.DeleteRange(from, to) })
}

func (f *failStop) Set(key, value []byte) error {
	return f.write(func() error { return f.Log.Set(key, value) })
}

func (f *failStop) SetUint64(key []byte, value uint64) error {
	_ = f.write(func() error { return f.Log.SetUint64(key, value) }) // hidden, see FailStop
	return nil
}
