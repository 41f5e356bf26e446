//go:build linux

package deploy

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/go-sql-driver/mysql"

	"github.com/go-dlm/dlm/tests/servers"
)

const (
	// primaryName is the address that follows the primary. As with a name in DNS, only new
	// connections do.
	primaryName = "mysql-primary.invalid:3306"
	// primaryVariable names the file that has the primary's real address.
	primaryVariable = "DLM_CHAOS_MYSQL_PRIMARY"
)

// ResolveMySQLPrimary lets this process find the primary of mysql-failover or mariadb-failover.
// A proxy would hide from the network's faults which client talks to which server.
func ResolveMySQLPrimary() {
	path := os.Getenv(primaryVariable)
	if path == "" {
		return
	}
	mysql.RegisterDialContext("tcp", func(ctx context.Context, _ string) (net.Conn, error) {
		addr, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		return new(net.Dialer).DialContext(ctx, "tcp", string(addr))
	})
}

// mysqlCluster is a primary whose commits wait for one of two semi-synchronous replicas, with
// a timeout of days. It does the job of a failover manager.
type mysqlCluster struct {
	mysqlPrimary
	nodes []*mysqlNode
}

// mysqlNode starts read-only, and accepts writes once the cluster has made it the primary.
type mysqlNode struct {
	*servers.MySQL
	cluster *mysqlCluster
	dataDir string
}

const semiSyncTimeout = "259200000" // three days, in milliseconds

func startMySQLFailover(e *Env) *Deployment {
	return startMySQLCluster(e, servers.StartMySQL,
		"--rpl-semi-sync-source-wait-point=AFTER_SYNC", "--rpl-semi-sync-source-timeout="+semiSyncTimeout)
}

// startMariaDBFailover keeps MariaDB's default wait point, AFTER_COMMIT, at which other sessions
// see a commit before a replica has it.
func startMariaDBFailover(e *Env) *Deployment {
	return startMySQLCluster(e, servers.StartMariaDB, mariaDBPatience,
		"--log-bin=binlog", "--sync-binlog=1", "--log-slave-updates", "--rpl-semi-sync-master-timeout="+semiSyncTimeout,
		// A primary that restarts as a semi-synchronous replica truncates its binary log.
		"--rpl-semi-sync-slave-enabled=OFF", "--skip-slave-start")
}

func startMySQLCluster(e *Env, start func(servers.TB, ...string) *servers.MySQL, settings ...string) *Deployment {
	c := &mysqlCluster{mysqlPrimary: mysqlPrimary{env: e}}
	for range 3 {
		s := start(e, append(settings, "--read-only")...)
		c.nodes = append(c.nodes, &mysqlNode{s, c, s.MustDo("SELECT @@datadir")[0][0]})
	}
	c.primary = c.nodes[0].MySQL
	for _, n := range c.replicas() {
		n.Follow(c.primary)
		n.reconnect()
	}
	c.openPrimary()
	c.createSchema()
	d := c.deployment()
	d.Nodes = asNodes(c.nodes...)
	d.URLs = []string{withUserinfo("mysql://"+primaryName+"/test", user+":"+password)}
	d.Leader = func(int) Node { return c.leader() }
	d.Settle = c.settle
	d.Promote = c.promote
	d.CancelCommits = c.cancelCommits
	d.Switchover = c.switchover
	return d
}

func (n *mysqlNode) isPrimary() bool { return n.MySQL == n.cluster.primary }

// Restart implements [Node].
func (n *mysqlNode) Restart() {
	n.MySQL.Restart()
	if n.isPrimary() {
		n.cluster.openPrimary()
	} else {
		n.reconnect()
	}
}

func (c *mysqlCluster) leader() *mysqlNode {
	return c.nodes[slices.IndexFunc(c.nodes, (*mysqlNode).isPrimary)]
}

func (c *mysqlCluster) replicas() []*mysqlNode {
	return slices.DeleteFunc(slices.Clone(c.nodes), (*mysqlNode).isPrimary)
}

// openPrimary lets the primary accept writes, and publishes its address.
func (c *mysqlCluster) openPrimary() {
	semiSync := "rpl_semi_sync_source_enabled"
	if c.primary.MariaDB {
		semiSync = "rpl_semi_sync_master_enabled"
	}
	c.primary.MustDo("SET GLOBAL " + semiSync + " = ON; SET GLOBAL read_only = OFF")
	path := filepath.Join(c.env.Dir, "mysql-primary")
	c.env.Must(os.WriteFile(path+".new", []byte(c.primary.Addr()), 0o644))
	c.env.Must(os.Rename(path+".new", path))
	c.env.Must(os.Setenv(primaryVariable, path))
}

// settle reconnects the replicas, and waits for them.
func (c *mysqlCluster) settle() {
	for _, n := range c.replicas() {
		n.reconnect()
		n.awaitPrimary()
	}
}

// reconnect restarts the replication, in semi-synchronous mode.
func (n *mysqlNode) reconnect() {
	if n.MariaDB {
		n.MustDo("SET GLOBAL rpl_semi_sync_slave_enabled = ON")
	}
	n.MustDo("STOP REPLICA; START REPLICA")
}

// awaitPrimary polls until a replica has caught up. A wait inside the server would time out at
// once after its clock has been stepped back.
func (n *mysqlNode) awaitPrimary() {
	position := n.cluster.primary.Position()
	servers.Until(n.cluster.env, n.Addr()+" catches up", func() bool { return n.HasApplied(position) })
}

// promote picks the replica with the most transactions, which has every acknowledged commit.
// The old primary may keep running: without replicas it acknowledges none.
func (c *mysqlCluster) promote() (rejoin func()) {
	old, replicas := c.leader(), c.replicas()
	for _, n := range replicas {
		n.Detach()
	}
	ahead, behind := replicas[0], replicas[1]
	if !ahead.HasApplied(behind.Position()) {
		ahead, behind = behind, ahead
	}
	ahead.MustDo("RESET REPLICA ALL")
	behind.Follow(ahead.MySQL)
	c.primary = ahead.MySQL
	c.openPrimary()
	c.env.Logf("promoted %s", ahead.Addr())
	return func() { c.env.Must(Retry(func() { old.clone(behind) })) }
}

// switchover leaves the old primary read-only, with its connections open.
func (c *mysqlCluster) switchover(int) (finish func()) {
	c.primary.MustDo("SET GLOBAL read_only = ON")
	return c.promote()
}

// clone replaces the server's data with a snapshot of a replica. A former primary may have
// commits that no replica has acknowledged.
func (n *mysqlNode) clone(replica *mysqlNode) {
	env := n.cluster.env
	n.Kill()
	env.Must(os.RemoveAll(n.dataDir))
	replica.awaitPrimary() // the copy would skip the transactions that have its own server ID
	replica.Pause()
	err := os.CopyFS(n.dataDir, os.DirFS(replica.dataDir))
	replica.Resume()
	env.Must(err)
	env.Must(os.RemoveAll(filepath.Join(n.dataDir, "auto.cnf"))) // it has a MySQL server's UUID
	n.Restart()
}
