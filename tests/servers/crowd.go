package servers

import (
	"context"
	"errors"
	"net"
	"os"
	"time"
)

// crowdedHost is a second loopback address. ZooKeeper and Consul limit the connections of each
// client address, so a test can fill the limit of this one, and keep its own connections.
var crowdedHost = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}

// Crowd opens limit idle connections to the proxy's server, and makes the proxy's new
// connections come from the same address. Its open connections stay. leave closes the idle ones.
func (p *Proxy) Crowd(tb TB, limit int) (leave func()) {
	tb.Helper()
	p.mu.Lock()
	target := p.target
	p.mu.Unlock()
	var crowd []net.Conn
	leave = func() {
		for _, c := range crowd {
			_ = c.Close() // it may be closed already
		}
	}
	tb.Cleanup(leave)
	join := func() (net.Conn, error) {
		c, err := (&net.Dialer{LocalAddr: crowdedHost}).DialContext(context.Background(), "tcp", target)
		if err == nil {
			crowd = append(crowd, c)
		}
		return c, err
	}
	for range limit {
		if _, err := join(); err != nil {
			tb.Fatalf("servers: filling the connection limit of %s: %v", target, err)
		}
	}
	// A server counts a connection some time after the kernel has accepted it.
	Until(tb, "the server refuses a connection", func() bool {
		c, err := join() // the refusal can be quick enough to fail the dial
		if err == nil {
			_ = c.SetReadDeadline(time.Now().Add(askPatience)) // fails only if c is closed
			_, err = c.Read(make([]byte, 1))
		}
		return !errors.Is(err, os.ErrDeadlineExceeded)
	})
	p.change(func() { p.source = crowdedHost })
	return leave
}
