package raftlock

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
)

// slowWrite is the latency from which a disk counts as slow. It does not rise with
// the heartbeat timeout, because the timeouts of clients do not: a call waits for
// two entries, each is written twice, and clients wait 1.5s by default.
func (c *Config) slowWrite() time.Duration { return min(c.HeartbeatTimeout/2, 250*time.Millisecond) }

// diskTimeout bounds the wait for a live node whose disk is slow. A vote takes six syncs.
func (c *Config) diskTimeout() time.Duration { return c.stallTimeout() + 30*time.Second }

// timedLog measures the writes of the Raft library's main loop.
type timedLog struct {
	storage.Log
	slowWrite time.Duration

	mu      sync.Mutex
	began   time.Time // of the write in progress, or zero
	last    time.Duration
	slowSum time.Duration // each quick write halves it
}

func (l *timedLog) time(write func() error) error {
	began := time.Now()
	l.mu.Lock()
	l.began = began
	l.mu.Unlock()
	err := write()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.began, l.last = (time.Time{}), time.Since(began); l.last >= l.slowWrite {
		l.slowSum += l.last
	} else {
		l.slowSum /= 2
	}
	return err
}

// latency returns the duration of the last write, or of a longer one in progress.
func (l *timedLog) latency() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.began.IsZero() {
		return l.last
	}
	return max(l.last, time.Since(l.began))
}

func (l *timedLog) writing() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !l.began.IsZero()
}

// staysSlow reports whether the last write was slow, and was no isolated case.
func (l *timedLog) staysSlow() bool {
	const tolerated = 3 * time.Second
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last >= l.slowWrite && l.slowSum >= tolerated
}

func (l *timedLog) StoreLogs(entries []*raft.Log) error {
	return l.time(func() error { return l.Log.StoreLogs(entries) })
}

func (l *timedLog) Set(key, value []byte) error {
	return l.time(func() error { return l.Log.Set(key, value) })
}

func (l *timedLog) SetUint64(key []byte, value uint64) error {
	return l.time(func() error { return l.Log.SetUint64(key, value) })
}
