package remotelock

import (
	"cmp"
	"context"
	"io"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// Listen implements [driver.Notifier]. It returns when the backend changes nodes,
// because events come from the node that received the request. If the store has
// no events, neither has Listen, and the manager polls.
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	n, err := b.nodes.get(ctx)
	if err := cmp.Or(err, apiconv.CheckText("manager", manager, apiconv.MaxOwnerLen)); err != nil {
		return err
	}
	streamCtx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(n.current, func() { cancel(nil) })()
	s := &subscription{node: n, manager: manager, handle: handle, end: cancel}
	s.run(streamCtx)
	// The node ends streams on a leader change, which is no reason to avoid it.
	if detail := apiconv.Detail(context.Cause(streamCtx)); detail != nil {
		return cmp.Or(contextError(ctx), apiconv.DecodeError(detail))
	}
	return b.rpcError(ctx, n, context.Cause(streamCtx))
}

// subscription has one event stream for each process that responds at a node's
// address: a proxy may send each request to another one. It ends with any of them.
type subscription struct {
	node      *node
	manager   string
	end       context.CancelCauseFunc
	streams   sync.WaitGroup
	processes []uint64 // of the streams; 0 is a daemon that does not report its process

	mu     sync.Mutex // serializes handle
	handle func(driver.Event)
}

// attemptsPerProcess is how often a subscription tries to reach a process, which
// may be gone, before it waits for another response from it.
const attemptsPerProcess = 2 * maxProcesses

func (s *subscription) run(ctx context.Context) {
	defer s.streams.Wait()
	since := s.node.since
	for misses := 0; ctx.Err() == nil; {
		if s.open(ctx) {
			misses = 0
		} else if misses++; misses%attemptsPerProcess == 0 {
			since = time.Now()
			_ = task.Sleep(ctx, s.node.timeout) // the loop sees the end of ctx
		}
		if slices.Contains(s.processes, 0) {
			return // a second stream could replace the first
		}
		s.node.clocks.awaitOther(ctx, s.processes, since)
	}
}

// open reports whether it has added a stream.
func (s *subscription) open(ctx context.Context) bool {
	stream, err := s.node.steps.Listen(ctx, &dlmv1.ListenRequest{Manager: s.manager, SkipProcesses: s.processes})
	if err != nil {
		s.end(err)
		return false
	}
	if !stream.Receive() {
		s.fail(stream)
		return false
	}
	if slices.Contains(s.processes, stream.Msg().Process) {
		stream.Receive() // reading the end keeps the connection
		stream.Close()
		return false
	}
	s.processes = append(s.processes, stream.Msg().Process)
	s.streams.Go(func() {
		for ok := true; ok; ok = stream.Receive() {
			s.deliver(stream.Msg().Events)
		}
		s.fail(stream)
	})
	return true
}

func (s *subscription) fail(stream *connect.ServerStreamForClient[dlmv1.ListenResponse]) {
	s.end(cmp.Or(stream.Err(), io.ErrUnexpectedEOF))
	stream.Close()
}

// deliver passes on the EventUp of every stream, so that the manager polls for what
// it missed on that process.
func (s *subscription) deliver(events []*dlmv1.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range events {
		s.handle(apiconv.DecodeEvent(e))
	}
}
