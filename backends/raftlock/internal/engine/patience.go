package engine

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
	raft *Raft
	peer Endpoint

	mu      sync.Mutex
	request *pendingRequest // nil between requests, and once the response has begun
}

// pendingRequest is a request that has no response yet. The connection's mutex guards it.
type pendingRequest struct {
	began time.Time
	size  int64       // the bytes written so far
	check *time.Timer // calls extend before the deadline passes
}

// SetDeadline marks the start of a request, because the library calls it before
// each one. It replaces the library's deadline by the stall timeout.
func (c *patientConn) SetDeadline(time.Time) error {
	timeout := c.raft.cfg.Timing.StallTimeout()
	req := &pendingRequest{began: time.Now()}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.request = req
	req.check = time.AfterFunc(timeout/2, func() { c.extend(req) })
	return c.Conn.SetDeadline(req.began.Add(timeout))
}

// extend moves the deadline of a pending request if the peer has an excuse, and
// schedules the next check.
func (c *patientConn) extend(req *pendingRequest) {
	c.mu.Lock()
	transit := time.Duration(req.size/minBandwidth) * time.Second
	c.mu.Unlock()
	alive, excused := c.raft.excuse(c.peer, time.Since(req.began)-transit)

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.request != req {
		return
	}
	timing := c.raft.cfg.Timing
	if excused {
		_ = c.Conn.SetDeadline(alive.Add(timing.StallTimeout())) // fails only on a closed connection
	}
	req.check.Reset(timing.PollInterval())
}

// excuse reports whether a peer may still respond to a request, and when it was
// last seen alive. overdue is the time since the request must have reached it, and
// is negative while the request may be in transit.
func (r *Raft) excuse(peer Endpoint, overdue time.Duration) (alive time.Time, ok bool) {
	<-r.started
	timing := r.cfg.Timing
	inTransit := overdue < 0
	last := r.contacts.of(peer.ID)
	// A peer that responds to heartbeats needs no probe.
	if inTransit && time.Since(last) < timing.Heartbeat {
		return last, true
	}
	health, err := r.cfg.Peers.Probe(r.ctx, peer)
	if err != nil {
		return time.Time{}, false
	}
	slowDisk := health.WriteLatency >= timing.slowWrite() && overdue < timing.diskTimeout()
	return time.Now(), inTransit || slowDisk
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
	c.endRequest()
	if n > 0 {
		c.raft.contacts.note(c.peer.ID)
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
