package advisory

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"net"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/internal/pgurl"
)

const (
	poolerProbes       = 5
	poolerProbeTimeout = 2 * time.Second
	// poolerProbeAttempts keeps a single stall from passing for a full session pooler.
	poolerProbeAttempts = 2
)

// stepTimeout limits each round trip of a session's setup. There are too many for one limit
// to suit both a slow server and a dead one.
const stepTimeout = 10 * time.Second

// stepwise returns a querier whose statements have stepTimeout each.
func stepwise(conn *pgx.Conn) pgsql.Querier {
	return func(ctx context.Context, text string) ([]pgsql.Row, error) {
		ctx, cancel := context.WithTimeout(ctx, stepTimeout)
		defer cancel()
		return pgsql.On(conn)(ctx, text)
	}
}

func (b *Backend) openSession(ctx context.Context, lostID int64) (*session, error) {
	conn, err := b.cfg.dial(ctx)
	if err != nil {
		return nil, err
	}
	defer pgsql.Close(conn) // no effect after Hijack
	if err := b.cfg.checkServer(ctx, conn); err != nil {
		return nil, err
	}
	id := newSessionID()
	if err := b.cfg.claim(ctx, stepwise(conn), pgsql.Int(id)); err != nil {
		return nil, err
	}
	if err := terminate(ctx, stepwise(conn), lostID); err != nil {
		return nil, err
	}
	hijacked, err := b.cfg.prepare(ctx, conn, pgsql.Int(id))
	if err != nil {
		return nil, err
	}
	keepAlive(hijacked.Conn, b.cfg.SessionTimeout)
	return b.startSession(id, hijacked), nil
}

// dial connects, and refuses a proxy that cannot hold advisory locks.
func (c *Config) dial(ctx context.Context) (*pgx.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, pgsql.ConnectTimeout)
	defer cancel()
	conn, err := pgsql.Dial(ctx, c.Pool)
	if err != nil {
		return nil, err
	}
	if err := c.CheckProxy(ctx, conn); err != nil {
		pgsql.Close(conn)
		return nil, err
	}
	return conn, nil
}

func newSessionID() int64 {
	var random [8]byte
	_, _ = rand.Read(random[:]) // never fails
	return max(1, int64(binary.BigEndian.Uint64(random[:])>>1))
}

func (c *Config) checkServer(ctx context.Context, conn *pgx.Conn) error {
	row := pgsql.One(stepwise(conn)(ctx, "SELECT pg_backend_pid(), current_setting('transaction_read_only')"))
	pid, readOnly := row.Int(), row.Bool()
	if row.Err != nil || readOnly {
		return cmp.Or(row.Err, pgsql.ErrReadOnly)
	}
	if err := c.Verify(ctx, stepwise(conn)); err != nil {
		return err
	}
	if pid != int64(conn.PgConn().PID()) { // a pooler invents the ID that it reports
		return c.probePooler(ctx, stepwise(conn), pid)
	}
	return nil
}

// probePooler detects transaction pooling: while a second client has a transaction
// open, it has our server process or we get another. The probe can miss, and a session
// pooler may have no room for it. Every request therefore also checks the session.
func (c *Config) probePooler(ctx context.Context, query pgsql.Querier, pid int64) error {
	for range poolerProbeAttempts {
		deadline := time.Now().Add(poolerProbeTimeout)
		if err := c.compareSessions(ctx, query, pid, deadline); err != nil || time.Now().Before(deadline) {
			return err
		}
	}
	return nil
}

// compareSessions is one attempt of probePooler. The deadline applies to the second client.
func (c *Config) compareSessions(ctx context.Context, query pgsql.Querier, pid int64, deadline time.Time) error {
	probeCtx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	other, err := pgsql.Dial(probeCtx, c.Pool)
	if err != nil {
		return ctx.Err()
	}
	defer pgsql.Close(other)
	for range poolerProbes {
		theirs, err := pgsql.On(other).Int(probeCtx, "BEGIN; SELECT pg_backend_pid()")
		if err != nil {
			break
		}
		if theirs == pid {
			return PoolingError("another client was given the same session")
		}
		ours, err := query.Int(ctx, "SELECT pg_backend_pid()")
		if err != nil {
			return err
		}
		if ours != pid {
			return PoolingError(fmt.Sprintf("the server process changed from %d to %d", pid, ours))
		}
		if _, err := pgsql.On(other)(probeCtx, "COMMIT"); err != nil {
			break
		}
	}
	return ctx.Err()
}

// claim marks the server session as ours and configures it. That succeeds once per
// session, so no pooler can make two backends share their locks.
func (c *Config) claim(ctx context.Context, query pgsql.Querier, id string) error {
	claimed, err := query.Int(ctx, `SELECT set_config('dlm_adv.session',
		coalesce(nullif(current_setting('dlm_adv.session', true), ''), '`+id+`'), false)`)
	if err != nil {
		return err
	}
	if pgsql.Int(claimed) != id {
		return PoolingError("another backend has used the same session")
	}
	_, err = query(ctx, c.settingsSQL()+"; SELECT pg_advisory_lock("+id+"); LISTEN dlm_s"+id)
	return err
}

// settingsSQL overrides what could end the session, stall it or change its snapshots.
// session.lease relies on the TCP timeouts, and makeDurable on synchronous commits and
// warnings. Settings that the server does not have are skipped.
func (c *Config) settingsSQL() string {
	seconds := func(d time.Duration) int64 { return int64((d + time.Second - 1) / time.Second) }
	return fmt.Sprintf(`SELECT count(set_config(name, value, false)) FROM pg_settings JOIN (VALUES
		('default_transaction_isolation', 'read committed'),
		('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on')),
		('statement_timeout', '0'),
		('idle_in_transaction_session_timeout', '0'),
		('idle_session_timeout', '0'),
		('transaction_timeout', '0'),
		('client_min_messages', 'warning'),
		('lock_timeout', '%d'),
		('enable_seqscan', 'off'),
		('enable_bitmapscan', 'off'),
		('plan_cache_mode', 'force_generic_plan'),
		('jit', 'off'),
		('tcp_keepalives_idle', '%d'),
		('tcp_keepalives_interval', '%d'),
		('tcp_keepalives_count', '4'),
		('tcp_user_timeout', '%d')) AS v(name, value) USING (name)`,
		lockTimeout.Milliseconds(), seconds(c.SessionTimeout/2), seconds(c.SessionTimeout/8), (c.SessionTimeout / 4 * 7).Milliseconds())
}

// prepare skips tokenGap tokens, prepares the statements and takes the connection from pgx.
func (c *Config) prepare(ctx context.Context, conn *pgx.Conn, id string) (*pgconn.HijackedConn, error) {
	statements := c.statements(id)
	for _, text := range []string{statements[stSweep], c.drawSQL(tokenGap)} {
		if _, err := stepwise(conn)(ctx, text); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	pipeline := conn.PgConn().StartPipeline(ctx)
	for name, text := range statements {
		pipeline.SendPrepare(string(name), text, nil)
	}
	if err := cmp.Or(pipeline.Sync(), pipeline.Close()); err != nil {
		return nil, err
	}
	if err := conn.PgConn().SyncConn(ctx); err != nil {
		return nil, err
	}
	return conn.PgConn().Hijack()
}

// keepAlive makes the client detect a dead connection before the server does.
func keepAlive(conn net.Conn, timeout time.Duration) {
	if tcp, ok := socket(conn).(*net.TCPConn); ok {
		// On failure, the heartbeat still detects it.
		_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{
			Enable: true, Idle: max(time.Second, timeout/4), Interval: max(time.Second, timeout/16), Count: 4,
		})
		pgurl.SetUserTimeout(tcp, timeout/2)
	}
}
