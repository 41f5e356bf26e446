package pglock

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// A connection that does not answer a ping is dead, or its server is slow. A new connection
// costs a slow server several more round trips, which a lease may not have time for. So a
// connection is given up only if the server responds sooner on a new socket.

// probeSocketTimeout limits one test of the server on a new socket.
const probeSocketTimeout = 5 * time.Second

var errDeadConn = errors.New("no response on this connection, although the server responds on a new one")

// untilDead returns the context for a ping. It ends with the cause errDeadConn if the
// ping has taken wait, and the server has since responded on a new socket.
func (s *connSource) untilDead(parent context.Context, wait time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	timer := time.AfterFunc(wait, func() {
		for ctx.Err() == nil {
			took, err := s.probes.Read(ctx, "")
			if err == nil {
				_ = task.Sleep(ctx, min(took, wait)) // after a stall, all responses arrive at once
				cancel(errDeadConn)
			}
			_ = task.Sleep(ctx, wait)
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}

// probeServer returns how long the first of the configured hosts took to respond. If the
// driver hides its configuration, the server counts as prompt.
func (s *connSource) probeServer(ctx context.Context, _ string) (time.Duration, error) {
	config := s.pool.config()
	if config == nil {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeSocketTimeout)
	defer cancel()
	type address struct{ network, addr string }
	hosts := map[address]bool{}
	for _, host := range append([]*pgconn.FallbackConfig{{Host: config.Host, Port: config.Port}}, config.Fallbacks...) {
		network, addr := pgconn.NetworkAddress(host.Host, host.Port)
		hosts[address{network, addr}] = true
	}
	start, results := time.Now(), make(chan error, len(hosts))
	for host := range hosts {
		go func() { results <- probeSocket(ctx, config.DialFunc, host.network, host.addr) }()
	}
	var err error
	for range hosts {
		err = <-results
		if err == nil {
			break
		}
	}
	return time.Since(start), err
}

// probeSocket asks for GSSAPI encryption. Servers and poolers answer that in one round
// trip, without a login or a line in their logs.
func probeSocket(ctx context.Context, dial pgconn.DialFunc, network, addr string) (err error) {
	defer pkg.Recover(&err) // dial may be the user's
	socket, err := dial(ctx, network, addr)
	if err != nil {
		return err
	}
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	request, _ := new(pgproto3.GSSEncRequest).Encode(nil) // it has no fields
	if _, err := socket.Write(request); err != nil {
		return err
	}
	_, err = socket.Read(make([]byte, 256))
	return err
}
