package httpstall_test

import (
	"net"
	"net/http/httptrace"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/backend/httpstall"
)

type fakeConn struct {
	net.Conn
	closed bool
}

func (c *fakeConn) Close() error {
	c.closed = true
	return nil
}

// send starts a watched request on a connection, and returns its response.
func send(t *testing.T, d *httpstall.Detector, info httptrace.GotConnInfo) (respond func()) {
	ctx, r := d.Trace(t.Context())
	t.Cleanup(r.Watch())
	trace := httptrace.ContextClientTrace(ctx)
	trace.GotConn(info)
	return trace.GotFirstResponseByte
}

func TestStalledRequestGoesOnWhileOthersAvoidOldConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d httpstall.Detector
		first, idle := &fakeConn{}, &fakeConn{}
		send(t, &d, httptrace.GotConnInfo{Conn: first})
		time.Sleep(2 * time.Second)
		send(t, &d, httptrace.GotConnInfo{Conn: idle, WasIdle: true, IdleTime: time.Minute})
		if first.closed || !idle.closed {
			t.Errorf("closed: the stalled connection %v, the idle one %v", first.closed, idle.closed)
		}
	})
}

func TestSharedConnectionIsClosedOnlyIfUnusuallySilent(t *testing.T) {
	for usual, wantClosed := range map[time.Duration]bool{time.Millisecond: true, 3 * time.Second: false} {
		synctest.Test(t, func(t *testing.T) {
			var d httpstall.Detector
			conn := &fakeConn{}
			for range 2 {
				respond := send(t, &d, httptrace.GotConnInfo{Conn: conn})
				time.Sleep(usual)
				respond()
			}
			send(t, &d, httptrace.GotConnInfo{Conn: conn})
			time.Sleep(2 * time.Second)
			send(t, &d, httptrace.GotConnInfo{Conn: conn})
			if conn.closed != wantClosed {
				t.Errorf("responses take %v: closed is %v", usual, conn.closed)
			}
		})
	}
}
