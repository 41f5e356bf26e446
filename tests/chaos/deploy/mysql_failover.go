//go:build linux

package deploy

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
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

// ResolveMySQLPrimary lets this process find the primary of the deployment mysql-failover.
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

func startMySQLFailover(e *Env) *Deployment {
	c := &mysqlCluster{mysqlPrimary: mysqlPrimary{env: e}}
	for range 3 {
		s := servers.StartMySQL(e, "--read-only", "--rpl-semi-sync-source-wait-point=AFTER_SYNC", "--rpl-semi-sync-source-timeout=259200000")
		c.nodes = append(c.nodes, &mysqlNode{s, c, s.MustDo("SELECT @@datadir")[0][0]})
	}
	c.primary = c.nodes[0].MySQL
	for _, n := range c.replicas() {
		n.Follow(c.primary)
	}
	c.openPrimary()
	c.createSchema()
	d := c.deployment()
	d.Nodes = asNodes(c.nodes...)
	d.URLs = []string{withUserinfo("mysql://"+primaryName+"/test", user+":"+password)}
	d.Leader = func(int) Node { return c.leader() }
	d.Settle = c.settle
	d.Promote = c.promote
	d.Switchover = c.switchover
	return d
}

func (n *mysqlNode) isPrimary() bool { return n.MySQL == n.cluster.primary }

// Restart implements [Node].
func (n *mysqlNode) Restart() {
	n.MySQL.Restart()
	if n.isPrimary() {
		n.cluster.openPrimary()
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
	c.primary.MustDo("SET GLOBAL rpl_semi_sync_source_enabled = ON; SET GLOBAL read_only = OFF")
	path := filepath.Join(c.env.Dir, "mysql-primary")
	c.env.Must(os.WriteFile(path+".new", []byte(c.primary.Addr()), 0o644))
	c.env.Must(os.Rename(path+".new", path))
	c.env.Must(os.Setenv(primaryVariable, path))
}

// settle reconnects the replicas, and polls them. A wait inside the server would time out at
// once after its clock has been stepped back.
func (c *mysqlCluster) settle() {
	for _, n := range c.replicas() {
		n.MustDo("STOP REPLICA; START REPLICA")
		caughtUp := "SELECT GTID_SUBSET('" + c.primary.MustDo("SELECT @@gtid_executed")[0][0] + "', @@gtid_executed)"
		servers.Until(c.env, n.Addr()+" catches up", func() bool { return n.MustDo(caughtUp)[0][0] == "1" })
	}
}

// promote picks the replica with the most transactions, which has every acknowledged commit.
// The old primary may keep running: without replicas it acknowledges none.
func (c *mysqlCluster) promote() (rejoin func()) {
	old, replicas := c.leader(), c.replicas()
	for _, n := range replicas {
		n.MustDo("STOP REPLICA IO_THREAD")
	}
	ahead, behind := replicas[0], replicas[1]
	if ahead.MustDo(fmt.Sprintf("SELECT GTID_SUBSET('%s', '%s')", behind.drain(), ahead.drain()))[0][0] != "1" {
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

// drain applies what a replica has received, stops it, and returns all its transactions.
func (n *mysqlNode) drain() (gtids string) {
	received, err := n.receivedGTIDs()
	n.cluster.env.Must(err)
	return n.MustDo("DO WAIT_FOR_EXECUTED_GTID_SET('" + received + "'); STOP REPLICA; SELECT @@gtid_executed")[0][0]
}

// receivedGTIDs needs the names of the columns, since the server has no performance schema.
func (n *mysqlNode) receivedGTIDs() (gtids string, err error) {
	db, err := servers.OpenMySQL(n.DSN("test", "readTimeout="+stepTimeout.String()))
	if err != nil {
		return "", err
	}
	defer db.Close()
	rows, err := db.QueryContext(context.Background(), "SHOW REPLICA STATUS")
	if err != nil {
		return "", err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	if err != nil || !rows.Next() {
		return "", errors.Join(errors.New("the server has no status as a replica"), err, rows.Err())
	}
	targets := make([]any, len(columns))
	for i := range targets {
		targets[i] = new(sql.NullString)
	}
	targets[slices.Index(columns, "Retrieved_Gtid_Set")] = &gtids
	err = rows.Scan(targets...)
	return gtids, err
}

// clone replaces the server's data with a snapshot of a replica. A former primary may have
// commits that no replica has acknowledged.
func (n *mysqlNode) clone(replica *mysqlNode) {
	env := n.cluster.env
	n.Kill()
	env.Must(os.RemoveAll(n.dataDir))
	replica.Pause()
	err := os.CopyFS(n.dataDir, os.DirFS(replica.dataDir))
	replica.Resume()
	env.Must(err)
	env.Must(os.Remove(filepath.Join(n.dataDir, "auto.cnf"))) // it has the server's UUID
	n.Restart()
}
