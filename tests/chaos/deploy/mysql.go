//go:build linux

package deploy

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/go-dlm/dlm/backends/mysqllock"
	"github.com/go-dlm/dlm/tests/servers"
)

// MariaDB times its writes by the wall clock, and without this would abort when that steps forward.
const mariaDBPatience = "--loose-innodb-fatal-semaphore-wait-threshold=4294967295"

// mysqlPrimary is the server that clients use, and has the faults that act on it.
type mysqlPrimary struct {
	env     *Env
	primary *servers.MySQL
}

// mysqlWith starts a primary whose commits wait for a semi-synchronous replica, for up to the
// default of 10 s. The replica is never promoted.
func mysqlWith(start func(servers.TB, ...string) *servers.MySQL) func(*Env) *Deployment {
	return func(e *Env) *Deployment {
		p := &mysqlPrimary{e, start(e, append([]string{mariaDBPatience}, servers.SemiSync...)...)}
		replica := start(e, mariaDBPatience, "--read-only")
		replica.Follow(p.primary)
		p.createSchema()
		d := p.deployment()
		d.Nodes = asNodes(p.primary, replica)
		d.URLs = []string{loginURL("mysql", p.primary) + "/test"}
		d.Leader = func(int) Node { return p.primary }
		d.Settle = func() { p.reconnect(replica) }
		return d
	}
}

// deployment returns the part that does not depend on the replicas.
func (p *mysqlPrimary) deployment() *Deployment {
	return &Deployment{Refuse: p.refuse, LockRows: p.lockRows, LockTable: p.lockTable}
}

func (p *mysqlPrimary) createSchema() {
	schema, err := mysqllock.SchemaSQL(nil)
	p.env.Must(err)
	grant, err := mysqllock.GrantSQL(user, nil)
	p.env.Must(err)
	p.primary.MustDo(fmt.Sprintf("CREATE USER %s IDENTIFIED BY '%s'; %s%s", user, password, schema, grant))
}

// reconnect waits for a replica, which by itself would take a minute to notice a silent connection.
func (p *mysqlPrimary) reconnect(replica *servers.MySQL) {
	replica.MustDo("STOP REPLICA; START REPLICA")
	replica.CatchUp(p.primary)
}

func (p *mysqlPrimary) setPassword(to string) {
	p.primary.MustDo(fmt.Sprintf("ALTER USER %s IDENTIFIED BY '%s'", user, to))
}

// refuse changes the password and ends the clients' sessions.
func (p *mysqlPrimary) refuse() (accept func()) {
	p.setPassword(otherPassword)
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	for _, row := range p.primary.MustDo("SELECT id FROM information_schema.processlist WHERE user = '" + user + "'") {
		_, _ = p.primary.Do(ctx, "KILL "+row[0]) // the session may have ended
	}
	return func() { p.setPassword(password) }
}

// cancelCommits kills the clients' statements that wait for a replica.
func (p *mysqlPrimary) cancelCommits() (stop func()) {
	primary := p.primary
	return keepCancelling(p.env, func(ctx context.Context) (int, error) {
		waiting, err := primary.Do(ctx, "SELECT id FROM information_schema.processlist WHERE user = '"+user+"' AND state LIKE '%semi-sync ACK%'")
		for _, row := range waiting {
			_, _ = primary.Do(ctx, "KILL QUERY "+row[0]) // the session may have ended
		}
		return len(waiting), err
	})
}

// connect opens a pool of one connection to the primary. Closing it ends its locks.
func (p *mysqlPrimary) connect() (db *sql.DB, disconnect func()) {
	db, err := servers.OpenMySQL(p.primary.DSN("test", "readTimeout="+stepTimeout.String()))
	p.env.Must(err)
	db.SetMaxOpenConns(1)
	return db, func() { p.env.Must(db.Close()) }
}

func (p *mysqlPrimary) lockTable() (unlock func()) {
	db, disconnect := p.connect()
	_, err := db.ExecContext(context.Background(), "LOCK TABLES dlm_locks WRITE")
	p.env.Must(err)
	return disconnect
}

// lockRows locks the rows of the two keys that were written last.
func (p *mysqlPrimary) lockRows(int) (unlock func()) {
	db, disconnect := p.connect()
	_, err := db.ExecContext(context.Background(), "BEGIN")
	p.env.Must(err)
	rows := p.primary.MustDo("SELECT HEX(lock_key) FROM dlm_locks WHERE lock_key > '' ORDER BY written DESC LIMIT 2")
	if len(rows) == 0 {
		p.env.Fatalf("no key has a row")
	}
	for _, row := range rows {
		_, err := db.ExecContext(context.Background(), "SELECT 1 FROM dlm_locks WHERE prefix = '' AND lock_key = X'"+row[0]+"' FOR UPDATE")
		p.env.Must(err)
	}
	return disconnect
}
