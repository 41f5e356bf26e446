package servers

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
)

// Set changes a setting with ALTER SYSTEM, and waits until new sessions have it.
// value must be written as SHOW prints it, and must not contain quotes.
func (p *Postgres) Set(name, value string) {
	p.tb.Helper()
	p.MustDo("postgres", fmt.Sprintf("alter system set %s = '%s'", name, value))
	p.MustDo("postgres", "select pg_reload_conf()")
	Until(p.tb, name+" is reloaded", func() bool { return p.MustDo("postgres", "show "+name)[0][0] == value })
}

// Detach disconnects a replica from its primary, and returns the position at
// which its WAL ends. It needs PostgreSQL 13 or later.
func (p *Postgres) Detach() uint64 {
	p.tb.Helper()
	p.upstream.Store(nil)
	p.Set("primary_conninfo", "")
	Until(p.tb, "the WAL receiver exits", func() bool {
		return len(p.MustDo("postgres", "select pid from pg_stat_wal_receiver")) == 0
	})
	rows := p.MustDo("postgres", "select greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0'")
	end, err := strconv.ParseUint(rows[0][0], 10, 64)
	if err != nil {
		p.tb.Fatalf("servers: WAL position of postgres on %s: %v", p.Addr(), err)
	}
	return end
}

// Follow connects a replica to another primary. It does not wait for the link.
func (p *Postgres) Follow(primary *Postgres) {
	p.tb.Helper()
	p.upstream.Store(primary)
	p.Set("primary_conninfo", p.connInfo(primary))
}

// Rejoin kills the server, deletes its data and starts it as a replica.
func (p *Postgres) Rejoin(primary *Postgres) {
	p.tb.Helper()
	p.Kill()
	p.upstream.Store(primary)
	if err := p.copyFrom(primary); err != nil {
		p.tb.Fatalf("servers: copying the primary to postgres on %s: %v", p.Addr(), err)
	}
	p.Restart()
}

// WaitReady waits until the server responds and, as a replica, streams from its primary.
func (p *Postgres) WaitReady() {
	p.tb.Helper()
	if err := poll(changePatience, p.probe); err != nil {
		p.tb.Fatalf("servers: postgres on %s: %v; its last output:\n%s", p.Addr(), err, p.current().output())
	}
}

func (p *Postgres) copyFrom(primary *Postgres) error {
	if err := os.RemoveAll(p.data()); err != nil {
		return err
	}
	return p.run(filepath.Join(p.home, "pg_basebackup"), "-D", p.data(), "-R", "-X", "stream", "-c", "fast", "--no-sync",
		"-d", p.connInfo(primary))
}

func (p *Postgres) connInfo(primary *Postgres) string {
	return fmt.Sprintf("host=127.0.0.1 port=%d user=postgres application_name=r%d", primary.port, p.port)
}
