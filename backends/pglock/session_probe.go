package pglock

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/go-dlm/dlm/internal/backend/probe"
)

var errDeadConn = errors.New("no response on this connection, although the server responds on a new one")

// untilDead returns the context for a ping. It ends with the cause errDeadConn if the
// ping has taken wait, and the server has since responded on a new socket.
func (s *connSource) untilDead(parent context.Context, wait time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	timer := time.AfterFunc(wait, func() {
		for ctx.Err() == nil {
			if s.prober.Responds(ctx, wait) {
				cancel(errDeadConn)
			}
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}

// probeServer returns nil once one of the configured hosts has responded. If the driver
// hides its configuration, the server counts as prompt.
func (s *connSource) probeServer(ctx context.Context) error {
	config := s.pool.config()
	if config == nil {
		return nil
	}
	type address struct{ network, addr string }
	hosts := map[address]bool{}
	for _, host := range append([]*pgconn.FallbackConfig{{Host: config.Host, Port: config.Port}}, config.Fallbacks...) {
		network, addr := pgconn.NetworkAddress(host.Host, host.Port)
		hosts[address{network, addr}] = true
	}
	return probe.Any(ctx, slices.Collect(maps.Keys(hosts)), func(ctx context.Context, host address) error {
		return probeSocket(ctx, config.DialFunc, host.network, host.addr)
	})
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
