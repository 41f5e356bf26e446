//go:build linux

package deploy

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/go-dlm/dlm/tests/servers"
)

func (c *postgresCluster) setPassword(to string) {
	c.primary.MustDo("postgres", fmt.Sprintf("alter role %s password '%s'", user, to))
}

// refuse changes the password and ends the clients' sessions. It spares those with
// advisory locks, which would be freed before their deadlines. The table lock keeps
// a session from completing an acquisition between the check and its end.
func (c *postgresCluster) refuse() (accept func()) {
	c.setPassword(otherPassword)
	c.primary.MustDo("postgres", fmt.Sprintf(`lock table dlm.adv_holds;
		select pg_terminate_backend(pid) from pg_stat_activity
		where usename = '%s' and pid not in (select pid from pg_locks where locktype = 'advisory')`, user))
	return func() { c.setPassword(password) }
}

// connect opens a session on the primary. Closing it ends its transaction.
func (c *postgresCluster) connect(ctx context.Context) (conn *pgx.Conn, disconnect func()) {
	conn, err := pgx.Connect(ctx, c.primary.URL("postgres"))
	c.env.Must(err)
	return conn, func() { c.env.Must(conn.Close(context.Background())) }
}

func (c *postgresCluster) lockTable() (unlock func()) {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	conn, disconnect := c.connect(ctx)
	_, err := conn.Exec(ctx, "begin; lock table "+c.holders)
	c.env.Must(err)
	return disconnect
}

// lockRows locks the rows of two holders. It skips rows in use, so it cannot deadlock.
func (c *postgresCluster) lockRows(choice int) (unlock func()) {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	conn, disconnect := c.connect(ctx)
	statement := fmt.Sprintf(`begin; select from %s where owner is not null
		order by md5(owner || '%d') limit 2 for update skip locked`, c.holders, choice)
	servers.Until(c.env, "a holder's row is locked", func() bool {
		tag, err := conn.Exec(ctx, statement)
		c.env.Must(err)
		return tag.RowsAffected() > 0
	})
	return disconnect
}

func (c *postgresCluster) cancelCommits() (stop func()) {
	conn, disconnect := c.connect(context.Background())
	stopCancelling := keepCancelling(c.env, func(ctx context.Context) (int, error) {
		tag, err := conn.Exec(ctx, "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'")
		return int(tag.RowsAffected()), err
	})
	return func() {
		stopCancelling()
		disconnect()
	}
}
