package faulttable

import (
	"slices"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/tests/servers"
)

// deployment starts a store for the clock and failover states.
type deployment struct {
	// single starts servers without replicas, on the clock that its argument gives them.
	single func(testing.TB) opener
	// replicated also returns a function that kills the primary, and waits for its successor.
	replicated func(*testing.T) (_ opener, failOver func())
	// reason says why one of them is nil.
	reason string
}

const monotonicServer = "the server times leases by a monotonic clock"

var deployments = map[string]deployment{
	"consul":     {replicated: replicatedConsul, reason: monotonicServer},
	"daemon":     {replicated: replicatedDaemon, reason: monotonicServer},
	"etcd":       {replicated: replicatedEtcd, reason: monotonicServer},
	"zookeeper":  {replicated: replicatedZooKeeper, reason: monotonicServer},
	"kubernetes": {replicated: replicatedKubernetes, reason: "the clock of a Go program cannot be stepped; MySQL runs the same rules"},
	"sqlite":     {reason: "a file has no replicas, and its leases are timed by the boot clock"},

	"mariadb": mysqlDeployment(servers.StartMariaDB),
	"mysql":   mysqlDeployment(servers.StartMySQL),

	string(postgresTables):   {single: postgresTables.single, replicated: postgresTables.replicated},
	string(postgresSQL):      {single: postgresSQL.single, replicated: postgresSQL.replicated},
	string(postgresAdvisory): {single: postgresAdvisory.single, reason: "an advisory lock ends with its server"},

	"redis":          {single: singleRedis("single"), reason: "Sentinel and Cluster replace a primary"},
	"redis-sentinel": {replicated: replicatedSentinel, reason: "the clock is that of a single server"},
	"redis-cluster":  {single: singleRedis("cluster"), replicated: replicatedRedisCluster},
	"redis-quorum":   {single: singleRedis("quorum"), replicated: replicatedQuorum},
}

func hostsOf[S interface{ Addr() string }](list []S) string {
	addrs := make([]string, len(list))
	for i, s := range list {
		addrs[i] = s.Addr()
	}
	return strings.Join(addrs, ",")
}

type member interface {
	comparable
	Kill()
}

// killingLeader returns the failover of a cluster. leader waits for one among its arguments.
func killingLeader[S member](t *testing.T, members []S, leader func(servers.TB, []S) S) func() {
	return func() {
		old := leader(t, members)
		old.Kill()
		leader(t, slices.DeleteFunc(slices.Clone(members), func(s S) bool { return s == old }))
	}
}

func replicatedConsul(t *testing.T) (opener, func()) {
	members := servers.StartConsulCluster(t, 3, &servers.ConsulConfig{DefaultSessions: true})
	return openURL("consul://" + hostsOf(members)), killingLeader(t, members, servers.ConsulLeader)
}

func replicatedDaemon(t *testing.T) (opener, func()) {
	members := servers.StartDLMCluster(t, 3, servers.DLMConfig{})
	leader := func(tb servers.TB, among []*servers.DLM) *servers.DLM { return among[servers.DLMLeader(tb, among)] }
	return openURL("dlm://" + hostsOf(members)), killingLeader(t, members, leader)
}

func replicatedEtcd(t *testing.T) (opener, func()) {
	members := servers.StartEtcdCluster(t, 3, nil)
	return openURL("etcd://" + hostsOf(members)), killingLeader(t, members, servers.EtcdLeader)
}

func replicatedZooKeeper(t *testing.T) (opener, func()) {
	members := servers.StartZooKeeper(t, &servers.ZooKeeperConfig{Nodes: 3, Settings: []string{"syncLimit=50"}}) // 10s, as in zoo_sample.cfg
	leader := func(tb servers.TB, among []*servers.ZooKeeper) *servers.ZooKeeper {
		var index int
		servers.Until(tb, "a server leads", func() bool {
			index = slices.IndexFunc(among, (*servers.ZooKeeper).Leads)
			return index >= 0
		})
		return among[index]
	}
	return openURL("zk://" + hostsOf(members)), killingLeader(t, members, leader)
}

// replicatedKubernetes has two API servers behind a load balancer.
func replicatedKubernetes(t *testing.T) (opener, func()) {
	api := servers.StartAPIServers(t, 2, []*servers.Etcd{servers.StartEtcd(t, nil)})
	user := api[1].NewNamespace(t).NewUser("app", servers.KubeVerbs...)
	balancer := servers.StartProxy(t, api[0].Addr())
	return openURL(user.StoreURL(balancer.Addr())), func() {
		api[0].Kill()
		balancer.Redirect(api[1].Addr())
	}
}

func mysqlDeployment(start func(servers.TB, ...string) *servers.MySQL) deployment {
	open := func(addr string) opener { return openURL("mysql://root@" + addr + "/test?create_schema=true") }
	return deployment{
		// MariaDB's watchdog can take a step of the clock for a hang, and abort the server.
		single: func(tb testing.TB) opener {
			return open(start(tb, "--loose-innodb-fatal-semaphore-wait-threshold=4294967295").Addr())
		},
		replicated: func(t *testing.T) (opener, func()) {
			primary := start(t, servers.SemiSync...)
			replica := start(t, "--read-only")
			replica.Follow(primary)
			address := servers.StartProxy(t, primary.Addr())
			return open(address.Addr()), func() {
				primary.Kill()
				replica.Detach()
				replica.MustDo("RESET REPLICA ALL; SET GLOBAL read_only = OFF")
				address.Redirect(replica.Addr())
			}
		},
	}
}

// manyPostgresClients has room for all managers of a row.
const manyPostgresClients = "max_connections=1000"

func (c postgresClient) single(tb testing.TB) opener {
	s := servers.StartPostgres(tb, &servers.PostgresConfig{Settings: []string{manyPostgresClients}})
	return c.setUp(tb, s)
}

func (c postgresClient) replicated(t *testing.T) (opener, func()) {
	settings := []string{manyPostgresClients}
	primary := servers.StartPostgres(t, &servers.PostgresConfig{Settings: append(settings, "synchronous_standby_names=*")})
	standby := servers.StartPostgres(t, &servers.PostgresConfig{Settings: settings, ReplicaOf: primary})
	standby.Set("synchronous_standby_names", "")
	return c.setUp(t, primary, standby), func() {
		primary.Kill()
		standby.Promote()
	}
}

// setUp creates the schema on the first server. Its managers use the one that accepts writes.
func (c postgresClient) setUp(tb testing.TB, hosts ...*servers.Postgres) opener {
	schema, err := pglock.SchemaSQL(nil)
	if err != nil {
		tb.Fatal(err)
	}
	hosts[0].MustDo("postgres", schema)
	url := "postgres://postgres@" + hostsOf(hosts) + "/postgres?sslmode=disable&target_session_attrs=read-write"
	if c != postgresSQL {
		return openURL(url + pick(c == postgresAdvisory, "&mode=advisory", ""))
	}
	return openOverSQL(url, tb.Cleanup)
}

func singleRedis(topology string) func(testing.TB) opener {
	return func(tb testing.TB) opener {
		d := servers.StartRedisDeployment(tb, topology)
		return openURL(strings.Replace(d.URL("redis"), "://", "://"+servers.RedisUser+":"+servers.RedisPassword+"@", 1))
	}
}

// replicatedSentinel waits for a replica, because a failover may otherwise lose any grant.
func replicatedSentinel(t *testing.T) (opener, func()) {
	s := servers.StartSentinel(t, &servers.SentinelConfig{Replicas: 2})
	return openURL("redis+sentinel://" + hostsOf(s.Sentinels) + "/" + s.MasterName + "?replicas=1"), func() {
		old := s.Primary()
		old.Kill()
		s.WaitPrimary(old)
	}
}

// replicatedRedisCluster has one shard, so that every key moves. Its failover is a planned
// one, because no other primary could vote.
func replicatedRedisCluster(t *testing.T) (opener, func()) {
	c := servers.StartCluster(t, 1, 1, "--cluster-node-timeout", "15000")
	return openURL("redis+cluster://" + hostsOf(c.Nodes)), func() {
		c.Failover(c.Nodes[1])
		c.Nodes[0].Kill()
	}
}

func replicatedQuorum(t *testing.T) (opener, func()) {
	nodes := servers.StartMasters(t, 3, nil)
	return openURL("redis+quorum://" + hostsOf(nodes)), nodes[0].Kill
}
