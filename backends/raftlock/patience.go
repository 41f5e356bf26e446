package raftlock

import (
	"net"
	"sync"
	"time"
)

// minBandwidth is the slowest network that a follower can catch up over, in bytes
// per second. Socket buffers hide the real progress of a request.
const minBandwidth = 4 << 10

// contacts records when each peer last responded to a Raft request.
type contacts struct {
	mu   sync.Mutex
	last map[string]time.Time // by node ID
}

func (c *contacts) note(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last == nil {
		c.last = make(map[string]time.Time)
	}
	c.last[id] = time.Now()
}

func (c *contacts) of(id string) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.last[id]
}

// patientConn is an outgoing Raft connection. It extends the deadline of a request
// while the peer is alive, and the request's size or the peer's disk explains the
// delay. A silent peer fails it after the stall timeout, whatever its size.
type patientConn struct {
	net.Conn
	node *Node
	peer endpoint

	mu      sync.Mutex
	request *pendingRequest // nil once the response has begun
}

type pendingRequest struct {
	began time.Time
	size  int64 // so far
	check *time.Timer
}

// SetDeadline is called by the library before each request.
func (c *patientConn) SetDeadline(time.Time) error {
	r, timeout := &pendingRequest{began: time.Now()}, c.node.cfg.stallTimeout()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.request, r.check = r, time.AfterFunc(timeout/2, func() { c.extend(r) })
	return c.Conn.SetDeadline(r.began.Add(timeout))
}

func (c *patientConn) extend(r *pendingRequest) {
	c.mu.Lock()
	transit := time.Duration(r.size/minBandwidth) * time.Second
	c.mu.Unlock()
	alive, ok := c.node.excuse(c.peer, time.Since(r.began)-transit)

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.request == r {
		if ok {
			_ = c.Conn.SetDeadline(alive.Add(c.node.cfg.stallTimeout())) // fails only on a closed connection
		}
		r.check.Reset(c.node.cfg.pollInterval())
	}
}

// excuse reports whether a peer may still respond to a request, and when it was
// last seen alive. overdue is the time since the request must have reached it.
func (n *Node) excuse(peer endpoint, overdue time.Duration) (alive time.Time, ok bool) {
	<-n.started
	if last := n.contacts.of(peer.ID); overdue < 0 && time.Since(last) < n.cfg.HeartbeatTimeout {
		return last, true
	}
	info, err := n.probe(n.ctx, peer)
	return time.Now(), err == nil && (overdue < 0 || info.WriteLatency >= n.cfg.slowWrite() && overdue < n.cfg.diskTimeout())
}

func (c *patientConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	if c.request != nil {
		c.request.size += int64(len(p))
	}
	c.mu.Unlock()
	return c.Conn.Write(p)
}

func (c *patientConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.endRequest(); n > 0 {
		c.node.contacts.note(c.peer.ID)
	}
	return n, err
}

func (c *patientConn) Close() error {
	c.endRequest()
	return c.Conn.Close()
}

func (c *patientConn) endRequest() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.request != nil {
		c.request.check.Stop()
		c.request = nil
	}
}
