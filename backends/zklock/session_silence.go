package zklock

import (
	"context"
	"io"
	"time"

	"github.com/go-dlm/dlm/internal/backend/probe"
)

// minSilence is how long a server may at least take to respond.
const minSilence = time.Second

// patience returns how long a connection may be silent before the session leaves it: least,
// or more while the server is slow. Reconnecting would discard the responses that are on
// their way. A third of the timeout still leaves time to reach another server. The mutex is held.
func (s *session) patience(least time.Duration) time.Duration {
	return s.b.latency.Patience(least, s.life.timeout/3)
}

// silent reports whether the connection has been waiting too long for a response. The mutex is held.
func (s *session) silent() bool { return s.socket.silence() >= s.patience(minSilence) }

// leaveIf closes the connection if overdue reports true both before and after a server has
// responded on a new socket. While none does, the connection is the quickest way to a
// response. The mutex is held, also when overdue is called.
func (s *session) leaveIf(overdue func() bool) {
	c := s.socket
	if c.suspected || !overdue() {
		return
	}
	c.suspected = true
	s.b.tasks.Go(func() {
		responds := s.b.prober.Responds(s.ctx, minSilence)
		s.b.mu.Lock()
		c.suspected = false
		dead := responds && s.socket == c && overdue()
		s.b.mu.Unlock()
		if dead {
			c.disconnect()
		}
	})
}

// probeServer sends the four-letter command srvr, which needs no session. A server also
// responds if it does not allow the command.
func (b *Backend) probeServer(ctx context.Context, server string) (err error) {
	defer pkg.Recover(&err) // Options.Dial is the user's
	conn, err := b.connect("tcp", server, probe.Timeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if _, err := io.WriteString(conn, "srvr"); err != nil {
		return err
	}
	// One read takes the whole response. To close with unread data would reset the connection.
	_, err = conn.Read(make([]byte, 1<<10))
	return err
}
