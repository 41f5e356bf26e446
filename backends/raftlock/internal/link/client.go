package link

import (
	"bufio"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/internal/backend/events"
)

// ErrBroken reports that the link ended.
var ErrBroken = errors.New("lost the connection to the leader")

// Client is a node's end of a link. It is safe for concurrent use.
type Client struct {
	conn      net.Conn
	broken    chan struct{}
	slots     chan struct{}
	readSlots chan struct{} // separate, so that reads cannot use up all slots
	scanSlots chan struct{} // for reads of many keys
	outbox    chan *pendingCall
	lastID    atomic.Uint64

	mu      sync.Mutex
	pending map[uint64]*pendingCall
	events  events.Hub
}

type pendingCall struct {
	frame    []byte
	response chan *Response
	// claimed is set by the writer to send the call, or by the caller to cancel it.
	claimed atomic.Bool
	// slots is set for a read that its caller has left. The response frees its slot, so
	// that canceled reads cannot pile up at the leader. Client.mu guards it.
	slots chan struct{}
}

// Run operates a link on conn until it fails or the leader is silent for the
// timeout, and closes conn. It calls up once the leader has accepted the link.
func Run(conn net.Conn, timeout time.Duration, up func(*Client)) error {
	defer conn.Close()
	reader := bufio.NewReader(timedReader{conn, timeout})
	if _, err := readResponse(reader); err != nil {
		return err
	}
	c := &Client{
		conn: conn, broken: make(chan struct{}),
		slots: make(chan struct{}, maxInFlight), readSlots: make(chan struct{}, maxInFlight), scanSlots: make(chan struct{}, maxScans),
		outbox:  make(chan *pendingCall, maxInFlight),
		pending: make(map[uint64]*pendingCall),
	}
	var writer sync.WaitGroup
	writer.Go(c.writeCalls)
	up(c)
	for {
		resp, err := readResponse(reader)
		if err != nil {
			conn.Close()
			c.markBroken()
			writer.Wait()
			return err
		}
		c.dispatch(resp)
	}
}

// timedReader limits each read, so a large response may take any time while it flows.
type timedReader struct {
	conn    net.Conn
	timeout time.Duration
}

func (r timedReader) Read(p []byte) (int, error) {
	if err := r.conn.SetReadDeadline(time.Now().Add(r.timeout)); err != nil {
		return 0, err
	}
	return r.conn.Read(p)
}

func readResponse(reader *bufio.Reader) (*Response, error) {
	data, err := wire.ReadFrame(reader, maxResponseSize)
	if err != nil {
		return nil, err
	}
	resp := new(Response)
	return resp, responseFormat.Decode(data, resp.layout)
}

func (c *Client) dispatch(resp *Response) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if call := c.pending[resp.id]; call != nil {
		delete(c.pending, resp.id)
		call.response <- resp
		if call.slots != nil {
			<-call.slots
		}
	}
	for _, e := range resp.events {
		c.publish(e)
	}
}

func (c *Client) writeCalls() {
	defer c.conn.Close()
	w := bufio.NewWriterSize(c.conn, bufferSize)
	for {
		select {
		case <-c.broken:
			return
		case call := <-c.outbox:
			if !call.claimed.Swap(true) {
				if _, err := w.Write(call.frame); err != nil {
					return
				}
			}
			if len(c.outbox) == 0 && w.Flush() != nil {
				return
			}
		}
	}
}

// Broken reports whether the link has ended.
func (c *Client) Broken() bool {
	select {
	case <-c.broken:
		return true
	default:
		return false
	}
}

// Do makes a call. The error is [ErrBroken] or that of ctx; sent then says
// whether the leader may have received the call.
func (c *Client) Do(ctx context.Context, req Request) (resp *Response, sent bool, err error) {
	slots := c.slotsFor(req.Query)
	if err := send(ctx, c.broken, slots, struct{}{}); err != nil {
		return nil, false, err
	}
	req.id = c.lastID.Add(1)
	call := &pendingCall{frame: wire.Frame(requestFormat.EncodeSized(state.SizeHint(len(req.Ops)), req.layout)), response: make(chan *Response, 1)}
	c.mu.Lock()
	c.pending[req.id] = call
	c.mu.Unlock()
	defer func() { c.finish(req.id, slots, sent && req.Query != nil) }()
	if err := send(ctx, c.broken, c.outbox, call); err != nil {
		return nil, false, err
	}
	select {
	case resp := <-call.response:
		return resp, true, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-c.broken:
		err = ErrBroken
	}
	if len(call.response) > 0 {
		return <-call.response, true, nil
	}
	return nil, call.claimed.Swap(true), err
}

func (c *Client) slotsFor(q *state.Query) chan struct{} {
	switch {
	case q == nil:
		return c.slots
	case q.Exact:
		return c.readSlots
	}
	return c.scanSlots
}

// finish frees the slot of a call. With untilAnswered, it leaves that to the response.
func (c *Client) finish(id uint64, slots chan struct{}, untilAnswered bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if call := c.pending[id]; call != nil && untilAnswered {
		call.slots = slots
		return
	}
	delete(c.pending, id)
	<-slots
}

func send[T any](ctx context.Context, broken <-chan struct{}, ch chan<- T, v T) error {
	select {
	case ch <- v:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-broken:
		return ErrBroken
	}
}
