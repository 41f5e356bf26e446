package zklock_test

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// tap reads along who the session is.
type tap struct {
	*rig.Network

	mu     sync.Mutex
	dials  int
	id     int64
	passwd []byte

	conns   atomic.Int64 // open ones
	gate    sync.RWMutex // blocks dials while locked
	blocked atomic.Int64 // dials at the gate
}

func (c *tap) dial(network, addr string, timeout time.Duration) (net.Conn, error) {
	c.mu.Lock()
	c.dials++
	c.mu.Unlock()
	c.blocked.Add(1)
	c.gate.RLock()
	defer c.gate.RUnlock()
	c.blocked.Add(-1)
	conn, err := dialer(c.Network)(network, addr, timeout)
	if err != nil {
		return nil, err
	}
	c.conns.Add(1)
	return &tapped{Conn: conn, tap: c}, nil
}

type tapped struct {
	net.Conn
	tap    *tap
	head   []byte
	closed sync.Once
}

func (c *tapped) Close() error {
	c.closed.Do(func() { c.tap.conns.Add(-1) })
	return c.Conn.Close()
}

func (c *tapped) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	const whole = 4 + 4 + 4 + 8 + 4 + 16
	if len(c.head) < whole {
		c.head = append(c.head, p[:n]...)
		if len(c.head) >= whole {
			c.tap.mu.Lock()
			defer c.tap.mu.Unlock()
			c.tap.id = int64(binary.BigEndian.Uint64(c.head[12:]))
			c.tap.passwd = c.head[24:whole]
		}
	}
	return n, err
}

func (c *tap) session() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.id
}

// whileDisconnected cuts a backend off, and calls f once all its sessions have
// noticed. A later request therefore never uses a broken connection.
func (r *fixture) whileDisconnected(c *tap, f func()) {
	r.Helper()
	c.gate.Lock()
	defer c.gate.Unlock()
	sessions := c.conns.Load()
	c.Apply((*servers.Proxy).Refuse)
	defer c.Apply((*servers.Proxy).Resume)
	r.Until("every session redials", func() bool { return c.conns.Load() == 0 && c.blocked.Load() >= sessions })
	f()
}

// expire ends a session as nobody but its owner can: by another connection that
// takes it over and closes it.
func (r *fixture) expire(c *tap) {
	r.Helper()
	c.mu.Lock()
	id, passwd := c.id, c.passwd
	c.mu.Unlock()
	r.whileDisconnected(c, func() { // the client would take the session back
		r.Until("the session is taken over and closed", func() bool { return r.end(id, passwd) == nil })
	})
}

func (r *fixture) end(id int64, passwd []byte) error {
	var d net.Dialer
	conn, err := d.DialContext(context.Background(), "tcp", r.nodes[0].Addr())
	if err != nil {
		return err
	}
	defer conn.Close()
	msg := binary.BigEndian.AppendUint32(nil, 0) // protocol version
	msg = binary.BigEndian.AppendUint64(msg, 0)  // last transaction seen
	msg = binary.BigEndian.AppendUint32(msg, 10_000)
	msg = binary.BigEndian.AppendUint64(msg, uint64(id))
	msg = binary.BigEndian.AppendUint32(msg, uint32(len(passwd)))
	msg = append(msg, passwd...)
	send := func(msg []byte) error {
		if _, err := conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(msg))), msg...)); err != nil {
			return err
		}
		head := make([]byte, 4)
		if _, err := io.ReadFull(conn, head); err != nil {
			return err
		}
		_, err := io.CopyN(io.Discard, conn, int64(binary.BigEndian.Uint32(head)))
		return err
	}
	if err := send(msg); err != nil {
		return err
	}
	return send(binary.BigEndian.AppendUint64(nil, 2<<32-11))
}
