package link

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/driver"
)

const (
	bufferSize = 32 << 10
	// A batch is closed once its requests have this many bytes.
	batchSize        = 128 << 10
	queuedCalls      = 1024
	eventsPerMessage = 1024
)

var (
	errTooLarge     = fmt.Errorf("raftlock: the response exceeds %d MiB; request fewer keys", maxResponseSize>>20)
	errTooManyReads = fmt.Errorf("%w: %d reads are waiting", state.ErrCapacity, maxInFlight)
)

// Server is the leader's end of all links, for one period of leadership.
type Server struct {
	ctx     context.Context
	timeout time.Duration
	query   func(state.Query) []driver.KeyInfo
	calls   chan *call

	mu      sync.Mutex
	streams map[streamID]*stream
}

type streamID struct {
	node      string
	readsOnly bool
}

// stream is the leader's end of one link.
type stream struct {
	ctx    context.Context
	end    context.CancelFunc
	outbox chan *reply
	reads  chan *reply // sent only while outbox is empty, so they do not delay renewals
}

type call struct {
	Request
	size int
	from *stream
}

// reply is a queued response. Its query runs just before it is written, so
// large results do not accumulate.
type reply struct {
	Response
	query *state.Query
}

// NewServer returns a server whose links end with ctx. The timeout is that of
// the clients.
func NewServer(ctx context.Context, timeout time.Duration, query func(state.Query) []driver.KeyInfo) *Server {
	return &Server{
		ctx: ctx, timeout: timeout, query: query,
		calls: make(chan *call, queuedCalls), streams: make(map[streamID]*stream),
	}
}

// Serve operates the link of a node until it ends, and closes conn.
func (s *Server) Serve(conn net.Conn, node string) { s.serve(conn, streamID{node: node}) }

// ServeReads is Serve for a node's second link, which carries no events.
func (s *Server) ServeReads(conn net.Conn, node string) { s.serve(conn, streamID{node, true}) }

func (s *Server) serve(conn net.Conn, id streamID) {
	st := &stream{outbox: make(chan *reply, 2*maxInFlight), reads: make(chan *reply, maxInFlight)}
	st.ctx, st.end = context.WithCancel(s.ctx)
	st.enqueue(&reply{}) // accepts the link
	s.mu.Lock()
	if old := s.streams[id]; old != nil {
		old.end()
	}
	s.streams[id] = st
	s.mu.Unlock()

	var tasks sync.WaitGroup
	tasks.Go(func() { s.readCalls(conn, st) })
	tasks.Go(func() { s.writeReplies(conn, st) })
	<-st.ctx.Done()
	conn.Close()
	tasks.Wait()
}

func (s *Server) readCalls(conn net.Conn, st *stream) {
	defer st.end()
	r := bufio.NewReaderSize(conn, bufferSize)
	for {
		data, err := wire.ReadFrame(r, maxRequestSize)
		c := &call{size: len(data), from: st}
		if err != nil || requestFormat.Decode(data, c.layout) != nil || send(st.ctx, nil, s.calls, c) != nil {
			return
		}
	}
}

func (s *Server) writeReplies(conn net.Conn, st *stream) {
	defer st.end()
	w := bufio.NewWriterSize(conn, bufferSize)
	keepAlive := time.NewTicker(s.timeout / 4)
	defer keepAlive.Stop()
	for {
		r := st.next(keepAlive.C)
		if r == nil {
			return
		}
		if _, err := w.Write(s.encode(r)); err != nil || len(st.outbox) == 0 && w.Flush() != nil {
			return
		}
	}
}

// next waits for something to send. It returns nil once the link has ended.
func (st *stream) next(keepAlive <-chan time.Time) (r *reply) {
	if len(st.outbox) > 0 {
		return <-st.outbox
	}
	select {
	case <-st.ctx.Done():
	case <-keepAlive:
		r = &reply{}
	case r = <-st.outbox:
	case r = <-st.reads:
	}
	return r
}

func (s *Server) encode(r *reply) []byte {
	if r.query != nil {
		r.Keys = s.query(*r.query)
	}
	data := responseFormat.EncodeSized(state.SizeHint(len(r.Results)+len(r.events)), r.layout)
	if len(data) > maxResponseSize {
		data = responseFormat.Encode((&Response{id: r.id, Err: errTooLarge}).layout)
	}
	return wire.Frame(data)
}

// enqueue never blocks: it ends the link of a node that does not keep up.
func (st *stream) enqueue(r *reply) {
	if r.query != nil {
		select {
		case st.reads <- r:
			return
		default:
			r = &reply{Response: Response{id: r.id, Err: errTooManyReads}}
		}
	}
	select {
	case st.outbox <- r:
	default:
		st.end()
	}
}

// Batch is the calls that share one log entry.
type Batch struct {
	Ops   []state.Op
	calls []*call
	size  int
}

// Empty reports whether nobody waits for the batch.
func (b *Batch) Empty() bool { return len(b.calls) == 0 }

func (b *Batch) add(c *call) {
	// The call of a link that has ended may have been retried already.
	if c.from.ctx.Err() == nil {
		b.calls = append(b.calls, c)
		b.size += c.size
	}
}

// Next waits for a call, a tick or the end of the server, and returns the calls
// that are queued then. Only one goroutine may call it.
func (s *Server) Next(tick <-chan time.Time) *Batch {
	b := new(Batch)
	select {
	case c := <-s.calls:
		b.add(c)
		runtime.Gosched() // lets the readers queue the calls that arrived with it
	case <-tick:
	case <-s.ctx.Done():
	}
	for b.size < batchSize && len(s.calls) > 0 {
		b.add(<-s.calls)
	}
	ops := make([][]state.Op, len(b.calls))
	for i, c := range b.calls {
		ops[i] = c.Ops
	}
	b.Ops = slices.Concat(ops...)
	return b
}

// Respond sends the events and results of a batch that has been applied.
func (s *Server) Respond(b *Batch, out state.Outcome) {
	for events := range slices.Chunk(out.Events, eventsPerMessage) {
		s.broadcast(events)
	}
	results := out.Results
	for _, c := range b.calls {
		c.from.enqueue(&reply{Response{id: c.id, Index: out.Index, Results: results[:len(c.Ops)]}, c.Query})
		results = results[len(c.Ops):]
	}
}

func (s *Server) broadcast(events []state.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, st := range s.streams {
		if st.ctx.Err() != nil {
			delete(s.streams, id)
		} else if !id.readsOnly {
			st.enqueue(&reply{Response: Response{events: events}})
		}
	}
}
