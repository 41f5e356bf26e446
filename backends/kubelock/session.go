package kubelock

import (
	"context"
	"net/http"
	"net/http/httptrace"
	"sync"
	"time"
)

// connections is what a client knows of its transport's connections.
type connections struct {
	mu    sync.Mutex
	http1 bool // the last response came over HTTP/1
	// trusted is when a response last arrived, or the shared connection was last replaced.
	trusted time.Time
}

func (c *connections) observe(resp *http.Response) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.http1, c.trusted = resp.ProtoMajor < 2, time.Now()
}

// replaceShared reports whether an HTTP/2 connection has been silent since a request was
// sent. It does so only to the first of the callers that suspect it.
func (c *connections) replaceShared(sent time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.http1 || c.trusted.After(sent) {
		return false
	}
	c.trusted = time.Now()
	return true
}

// avoidSilentConnections returns the context for the repeat of a request that has had no
// response since sent. The repeat uses no connection that may have died before then. The
// connection of the first request stays open, because the server may only be slow.
func (c *client) avoidSilentConnections(ctx context.Context, sent time.Time) context.Context {
	if c.conns.replaceShared(sent) {
		c.retireSharedConnection(ctx)
	}
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		if info.WasIdle && info.IdleTime > time.Since(sent) {
			_ = info.Conn.SetDeadline(time.Now()) // nothing has been written, so net/http takes another
		}
	}})
}

// retireSharedConnection makes the transport open another HTTP/2 connection for later
// requests. net/http does that once a request with Close has been put on the old one.
func (c *client) retireSharedConnection(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, hangTime)
	defer cancel()
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{WroteHeaders: cancel})
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.server+"/livez", http.NoBody)
	if err != nil {
		return
	}
	req.Close = true
	if resp, err := c.do(req); err == nil {
		resp.Body.Close()
	}
}
