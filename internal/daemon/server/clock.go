package server

import (
	"math/rand/v2"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// errExpired is no ErrUnavailable, because clients would answer that with new connections.
var errExpired = apiconv.Busy("the request expired before it could start", minRetryAfter)

// nodeClock lets clients set deadlines on this process's monotonic clock. A node
// that was frozen must not run what its clients have since sent elsewhere.
type nodeClock struct {
	process uint64
	started time.Time
}

var clock = nodeClock{process: rand.Uint64() | 1, started: time.Now()}

func (c nodeClock) now() *dlmv1.NodeTime {
	return &dlmv1.NodeTime{Process: c.process, Uptime: durationpb.New(time.Since(c.started))}
}

// deadlines is a request that has its deadline on the clock of each process that
// the client knows.
type deadlines interface {
	GetDeadline() *dlmv1.NodeTime
	GetOtherDeadlines() []*dlmv1.NodeTime
}

// timeout returns the time until a request's deadline, at most limit. It ignores
// deadlines for other processes.
func (c nodeClock) timeout(req deadlines, limit time.Duration) time.Duration {
	for _, deadline := range append([]*dlmv1.NodeTime{req.GetDeadline()}, req.GetOtherDeadlines()...) {
		if deadline.GetProcess() == c.process {
			return min(limit, time.Until(c.started.Add(deadline.Uptime.AsDuration())))
		}
	}
	return limit
}
