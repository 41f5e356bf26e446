package engine

import (
	"cmp"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
)

// Health describes a node's log and disk. Other nodes use it to tell a slow node
// from a dead one, and to choose a leader.
type Health struct {
	// LastIndex is the index of the last entry in the log.
	LastIndex uint64
	// WriteLatency is the duration of the last write, or of a longer one in progress.
	WriteLatency time.Duration
	// Writing says that a write is in progress, so the latency may turn out higher.
	Writing bool
}

// Health returns the state of this node's log and disk, without waiting for the disk.
func (r *Raft) Health() Health {
	return Health{LastIndex: r.LastIndex(), WriteLatency: r.disk.latency(), Writing: r.disk.writing()}
}

// Compare returns a positive number if h would make a better leader than other.
// The longer log is better, and then the faster disk.
func (h Health) Compare(other Health) int {
	return cmp.Or(cmp.Compare(h.LastIndex, other.LastIndex), cmp.Compare(other.WriteLatency, h.WriteLatency))
}

// timedLog measures the writes of the library's main loop, which makes one at a time.
type timedLog struct {
	storage.Log
	slowWrite time.Duration // the latency from which a write is slow

	mu    sync.Mutex
	began time.Time     // the start of the write in progress, or zero
	last  time.Duration // the duration of the last finished write
	// slowSum is the time spent in recent slow writes. Each quick write halves it,
	// so isolated slow writes do not add up.
	slowSum time.Duration
}

func (l *timedLog) time(write func() error) error {
	began := time.Now()
	l.mu.Lock()
	l.began = began
	l.mu.Unlock()

	err := write()

	l.mu.Lock()
	defer l.mu.Unlock()
	l.began = time.Time{}
	l.last = time.Since(began)
	if l.last >= l.slowWrite {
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
