package server

import (
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/go-dlm/dlm/internal/apiconv"
)

const (
	// writeChunk is the unit in which a caller shows that it is reading.
	writeChunk = 64 << 10
	// abortTimeout is how long an aborted request may go on before its connection is closed.
	abortTimeout = time.Second
)

var errNoRoom = apiconv.Refusef(apiconv.ErrRateLimited, "the client has too many slow or large requests in progress")

type (
	connKey     struct{}
	exchangeKey struct{}
)

// accepted is a connection and when it was accepted.
type accepted struct {
	conn   net.Conn
	opened time.Time
}

// withConn is the server's ConnContext.
func withConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, accepted{c, time.Now()})
}

// exchange accounts for the body and the response of one request in its slot.
type exchange struct {
	http.ResponseWriter
	slot
	budget   *budget               // of its client, if it has one
	accepted                       // its conn can be nil
	turn     []*semaphore.Weighted // see take
	closer   *time.Timer           // set by abort
	stream   bool                  // each write has a deadline of its own
}

func newExchange(w http.ResponseWriter, r *http.Request) *exchange {
	e := &exchange{ResponseWriter: w}
	e.accepted, _ = r.Context().Value(connKey{}).(accepted)
	e.abort = e.interrupt
	return e
}

// exchangeOf returns the exchange of a request that has passed the guard.
func exchangeOf(ctx context.Context) *exchange { return ctx.Value(exchangeKey{}).(*exchange) }

// serve runs the handler of a request that has entered a pool.
func (e *exchange) serve(ctx context.Context, next http.Handler, r *http.Request) {
	defer func() {
		e.endTurn()
		if e.leave(); e.closer != nil {
			e.closer.Stop()
		}
	}()
	r = r.WithContext(context.WithValue(ctx, exchangeKey{}, e))
	r.Body = &exchangeBody{ReadCloser: r.Body, slot: &e.slot}
	next.ServeHTTP(e, r)
}

// take reports whether it got a slot before ctx ended. The slot is held until endTurn,
// at the latest until the response is written: a caller that does not read must not keep it.
func (e *exchange) take(ctx context.Context, slots *semaphore.Weighted) bool {
	if slots.Acquire(ctx, 1) != nil {
		return false
	}
	e.turn = append(e.turn, slots)
	return true
}

func (e *exchange) endTurn() {
	for _, slots := range e.turn {
		slots.Release(1)
	}
	e.turn = nil
}

// interrupt ends a read or a write. HTTP/2 cannot reset a stream while the
// connection's own buffers are full, so that may take the whole connection.
func (e *exchange) interrupt() {
	control, past := http.NewResponseController(e.ResponseWriter), time.Unix(1, 0)
	_, _ = control.SetReadDeadline(past), control.SetWriteDeadline(past) // these fail only on a closed connection
	if e.conn != nil {
		e.closer = time.AfterFunc(abortTimeout, func() { e.conn.Close() })
	}
}

func (e *exchange) Unwrap() http.ResponseWriter { return e.ResponseWriter }

func (e *exchange) Write(p []byte) (written int, err error) {
	e.endTurn()
	if !e.grow(len(p)) {
		panic(http.ErrAbortHandler) // an error would leave a truncated response with status 200
	}
	for chunk := range slices.Chunk(p, writeChunk) {
		var n int
		alive := e.send(func() { n, err = e.ResponseWriter.Write(chunk) })
		if written += n; !alive {
			return written, errNoRoom
		} else if err != nil {
			break
		}
	}
	return written, err
}

// Flush implements http.Flusher. A failure shows in the next write.
func (e *exchange) Flush() {
	e.send(func() { _ = http.NewResponseController(e.ResponseWriter).Flush() })
	if e.stream && !e.evicted {
		e.shrink()
	}
}

func (e *exchange) send(write func()) (alive bool) {
	if e.stream && !e.evicted {
		control := http.NewResponseController(e.ResponseWriter)
		_ = control.SetWriteDeadline(time.Now().Add(streamWriteTimeout))
		defer func() {
			if alive {
				_ = control.SetWriteDeadline(time.Time{})
			}
		}()
	}
	return e.awaitCaller(write)
}

// exchangeBody is the request body of an exchange.
type exchangeBody struct {
	io.ReadCloser
	slot *slot
	size int
}

func (b *exchangeBody) Read(p []byte) (n int, err error) {
	alive := b.slot.awaitCaller(func() { n, err = b.ReadCloser.Read(p) })
	if b.size += n; !alive || !b.slot.grow(b.size) {
		return 0, toStatus(errNoRoom)
	}
	return n, err
}

// Close may read the rest of the body.
func (b *exchangeBody) Close() (err error) {
	b.slot.awaitCaller(func() { err = b.ReadCloser.Close() })
	return err
}
