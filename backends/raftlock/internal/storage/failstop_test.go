package storage

import (
	"errors"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
)

// brokenLog fails every call, and counts them.
type brokenLog struct {
	Log
	calls int
}

func (l *brokenLog) fail() error {
	l.calls++
	return syscall.EIO
}

func (l *brokenLog) GetLog(uint64, *raft.Log) error { return l.fail() }
func (l *brokenLog) StoreLogs([]*raft.Log) error    { return l.fail() }
func (l *brokenLog) DeleteRange(_, _ uint64) error  { return l.fail() }
func (l *brokenLog) Set(_, _ []byte) error          { return l.fail() }
func (l *brokenLog) SetUint64([]byte, uint64) error { return l.fail() }

func TestFailedLogHaltsAndWritesNothing(t *testing.T) {
	calls := map[string]func(Log) error{
		"GetLog":      func(l Log) error { return l.GetLog(1, new(raft.Log)) },
		"StoreLog":    func(l Log) error { return l.StoreLog(new(raft.Log)) },
		"DeleteRange": func(l Log) error { return l.DeleteRange(1, 2) },
		"Set":         func(l Log) error { return l.Set(nil, nil) },
		"SetUint64":   func(l Log) error { return l.SetUint64(nil, 1) },
	}
	for name, first := range calls {
		t.Run(name, func(t *testing.T) {
			var cause error
			disk := new(brokenLog)
			log := FailStop(disk, func(err error) { cause = err })
			_ = first(log)
			if !errors.Is(cause, syscall.EIO) {
				t.Errorf("halted with %v, want the disk's error", cause)
			}
			for name, call := range calls {
				if name != "GetLog" {
					_ = call(log)
				}
			}
			if disk.calls != 1 {
				t.Errorf("%d calls have reached the disk, want only the first", disk.calls)
			}
		})
	}
}
