package faulttable

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/tests/servers"
)

func init() {
	for _, topology := range servers.RedisTopologies {
		on := func(s *state, variant string, set func(*redisStore, *fault)) row {
			return row{state: s, variant: variant, start: func(t *testing.T) *fault {
				r := startRedisStore(t, topology)
				f := &fault{open: openURL(r.url("redis") + r.Login(r.passwordFile)), witness: r.openClients(r.bypass)}
				set(r, f)
				return f
			}}
		}
		replicaRow := on(nonPrimary, "", (*redisStore).nonPrimary)
		selectRow := on(sessionChanged, "", (*redisStore).otherDatabase)
		if topology == "cluster" {
			replicaRow.start = startDemotedClusterSeed
			selectRow = row{state: sessionChanged, notApplicable: "a cluster has only one database"}
		}
		register(strings.TrimSuffix("redis-"+topology, "-single"),
			on(frozen, "", (*redisStore).frozen),
			on(deadConnections, "", (*redisStore).deadConnections),
			on(clientClosed, "", (*redisStore).clientClosed),
			on(credentialsRefused, "", (*redisStore).credentialsRefused),
			on(authenticationRequired, "", (*redisStore).authenticationRequired),
			on(proxyErrors, "http", (*redisStore).httpProxy),
			on(proxyErrors, "resp", (*redisStore).respProxy),
			replicaRow,
			on(full, "memory", (*redisStore).memoryFull),
			on(full, "disk", (*redisStore).diskFull),
			on(filesReplaced, "", (*redisStore).filesReplaced),
			selectRow,
			on(limitReached, "", (*redisStore).connectionLimit),
			on(restored, "", (*redisStore).restored),
		)
	}
}

// redisStore is a deployment of one topology, and the application's clients for it.
type redisStore struct {
	*servers.RedisDeployment
	t                      *testing.T
	topology, passwordFile string

	// prepare, if not nil, is called for each client under test before a backend gets it.
	prepare func(redis.UniversalClient) error
	// maxTTL is that of a quorum on the application's clients, or 0 for the default.
	maxTTL time.Duration

	mu      sync.Mutex
	clients []redis.UniversalClient // those under test
}

func startRedisStore(t *testing.T, topology string) *redisStore {
	r := &redisStore{
		RedisDeployment: servers.StartRedisDeployment(t, topology),
		t:               t, topology: topology, passwordFile: filepath.Join(t.TempDir(), "password"),
	}
	r.writePassword(servers.RedisPassword)
	r.addWitness()
	return r
}

func (r *redisStore) addWitness() {
	for _, s := range r.Servers {
		s.MustDo("ACL", "SETUSER", "witness", "on", ">witness", "allkeys", "allchannels", "allcommands")
	}
}

func (r *redisStore) writePassword(password string) {
	if err := os.WriteFile(r.passwordFile, []byte(password), 0o600); err != nil {
		r.t.Fatal(err)
	}
}

// url is ready for one more parameter.
func (r *redisStore) url(scheme string) string {
	return r.URL(scheme) + "?"
}

// bypass dials the server behind a proxy's address.
func (r *redisStore) bypass(ctx context.Context, network, addr string) (net.Conn, error) {
	i := slices.IndexFunc(r.Proxies, func(p *servers.Proxy) bool { return p.Addr() == addr })
	return new(net.Dialer).DialContext(ctx, network, r.Servers[i].Addr())
}

// openClients opens managers as an application does, as a user whom no fault affects.
func (r *redisStore) openClients(dial func(context.Context, string, string) (net.Conn, error)) opener {
	return func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		o := redis.UniversalOptions{Addrs: r.Addrs, Dialer: dial, Username: "witness", Password: "witness", IsClusterMode: r.topology == "cluster"}
		if r.topology == "sentinel" {
			o.MasterName, o.SentinelUsername, o.SentinelPassword = "mymaster", o.Username, o.Password
		}
		connect := func() redis.UniversalClient {
			c := redis.NewUniversalClient(&o)
			r.t.Cleanup(func() { c.Close() })
			if dial == nil && r.prepare != nil {
				if err := r.prepare(c); err != nil {
					r.t.Error(err)
				}
			}
			if dial == nil {
				r.mu.Lock()
				defer r.mu.Unlock()
				r.clients = append(r.clients, c)
			}
			return c
		}
		if r.topology != "quorum" {
			return redislock.NewLockManager(connect(), cfg, nil)
		}
		var clients []redis.UniversalClient
		for o.Addrs = range slices.Chunk(r.Addrs, 1) {
			clients = append(clients, connect())
		}
		return redislock.NewQuorumLockManager(clients, cfg, &redislock.QuorumOptions{MaxTTL: r.maxTTL})
	}
}

// onPrimaries returns a function that applies f to every primary.
func (r *redisStore) onPrimaries(f func(*servers.Redis)) func() {
	return func() {
		for _, s := range r.Primaries {
			f(s)
		}
	}
}

func (r *redisStore) frozen(f *fault) {
	f.begin, f.end = r.onPrimaries((*servers.Redis).Pause), r.onPrimaries((*servers.Redis).Resume)
}

func (r *redisStore) deadConnections(f *fault) {
	f.begin = func() { r.EachProxy((*servers.Proxy).Strand) }
}

func (r *redisStore) clientClosed(f *fault) {
	closeAll := func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, c := range r.clients {
			c.Close()
		}
	}
	var began atomic.Bool
	f.open = func(ctx context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		m, err := r.openClients(nil)(ctx, cfg)
		if began.Load() {
			closeAll()
		}
		return m, err
	}
	f.begin = func() {
		began.Store(true)
		closeAll()
	}
}

func (r *redisStore) credentialsRefused(f *fault) {
	f.begin, f.end = func() { r.SetPassword("other") }, func() { r.SetPassword(servers.RedisPassword) }
}

func (r *redisStore) authenticationRequired(f *fault) {
	setDefaultUser := func(rule string) {
		for _, s := range r.Servers {
			admin := redis.NewClient(&redis.Options{Addr: s.Addr(), Username: "witness", Password: "witness"})
			defer admin.Close()
			if err := errors.Join(admin.ACLSetUser(r.t.Context(), "default", rule).Err(),
				admin.ClientKillByFilter(r.t.Context(), "USER", "default").Err()); err != nil {
				r.t.Fatal(err)
			}
		}
	}
	setDefaultUser("nopass")
	f.open, f.begin, f.end = openURL(r.url("redis")), func() { setDefaultUser(">secret") }, func() { setDefaultUser("nopass") }
}

// divertAll sends all connections to addr while the state lasts.
func (r *redisStore) divertAll(f *fault, addr string) {
	f.begin = func() { r.EachProxy(func(p *servers.Proxy) { divert(p, addr)() }) }
	f.end = func() {
		for i, p := range r.Proxies {
			divert(p, r.Servers[i].Addr())()
		}
	}
}

func (r *redisStore) httpProxy(f *fault) {
	f.cause = `HTTP/1\.1`
	r.divertAll(f, startErrorServer(r.t, 502))
}

// respProxy responds as Envoy does without a healthy server.
func (r *redisStore) respProxy(f *fault) {
	f.cause = "no upstream host"
	r.divertAll(f, servers.StartRESPErrorServer(r.t, f.cause))
}

// nonPrimary leaves the connections to the replicas open when it ends.
func (r *redisStore) nonPrimary(f *fault) {
	replicas := r.StartReplicas(r.t)
	f.cause = "replica"
	f.begin = func() {
		for i, replica := range replicas {
			divert(r.Proxies[i], replica.Addr())()
		}
	}
	f.end = func() {
		for i, s := range r.Primaries {
			r.Proxies[i].Redirect(s.Addr())
		}
	}
}

// startDemotedClusterSeed makes the URL's only node a replica, which redirects clients.
func startDemotedClusterSeed(t *testing.T) *fault {
	c := servers.StartCluster(t, 1, 1, "--cluster-node-timeout", "15000")
	open := openURL("redis+cluster://" + c.Nodes[0].Addr())
	f := &fault{open: open, witness: open, cause: "replica|MOVED", begin: func() { c.Failover(c.Nodes[1]) }, end: func() {}}
	f.outcomes = all(succeeds, setUp, tryLock, acquire, extend, release, get, list, closing)
	// A request during the failover may fail.
	maps.Copy(f.outcomes, all(mayFail, heldLock, waiter, election))
	return f
}

func (r *redisStore) memoryFull(f *fault) {
	limit := func(bytes string) func() {
		return r.onPrimaries(func(s *servers.Redis) { s.MustDo("CONFIG", "SET", "maxmemory", bytes) })
	}
	f.cause, f.begin, f.end = "out of memory", limit("1"), limit("0")
	f.outcomes = all(succeeds, extend, release, get, list, closing, heldLock)
	// A waiter keeps its place, but whether it can refresh its ticket depends on the topology.
	maps.Copy(f.outcomes, all(mayFail, waiter, election))
}

// diskFull makes a snapshot fail, after which Redis refuses all writes.
func (r *redisStore) diskFull(f *fault) {
	f.cause = "MISCONF"
	f.begin = r.onPrimaries(func(s *servers.Redis) {
		if err := os.Mkdir(filepath.Join(s.Dir(), "dump.rdb"), 0o700); err != nil {
			r.t.Fatal(err)
		}
		s.MustDo("CONFIG", "SET", "save", "3600 1")
		s.MustDo("BGSAVE")
		servers.Until(r.t, "the snapshot fails", func() bool {
			return strings.Contains(fmt.Sprint(s.MustDo("INFO", "persistence")), "rdb_last_bgsave_status:err")
		})
	})
	f.end = r.onPrimaries(func(s *servers.Redis) { s.MustDo("CONFIG", "SET", "save", "") })
	f.outcomes = all(mayFail, get, list)
}

func (r *redisStore) filesReplaced(f *fault) {
	certs := r.RequireTLS(r.t, r.t.TempDir())
	f.open = openURL(r.url("rediss") + r.Login(r.passwordFile) + "&" + certs.Params())
	f.begin = func() {
		r.EachProxy((*servers.Proxy).Refuse)
		defer r.EachProxy((*servers.Proxy).Resume)
		certs.Rotate()
		r.writePassword("second")
		r.SetPassword("second")
	}
}

// otherDatabase sends SELECT on a connection of each of a client's pools.
func (r *redisStore) otherDatabase(f *fault) {
	pools, ctx := &sharedPools{t: r.t}, r.t.Context()
	r.prepare = func(c redis.UniversalClient) error {
		return pools.add(func(changed bool) error {
			db := pick(changed, 3, 0)
			_, err := c.Pipelined(ctx, func(pipe redis.Pipeliner) error { return pipe.Select(ctx, db).Err() })
			return errors.Join(err, c.Do(ctx, "select", db).Err())
		})
	}
	f.open, f.begin, f.end = r.openClients(nil), pools.set(true), pools.set(false)
	// A request that overlaps the first SELECT is repeated.
	f.cause, f.outcomes = "the application sent SELECT", all(mayFail, heldLock, waiter, election)
}

func (r *redisStore) connectionLimit(f *fault) {
	var admins []*redis.Conn
	for _, s := range r.Primaries {
		client := redis.NewClient(&redis.Options{Addr: s.Addr(), Username: "witness", Password: "witness"})
		r.t.Cleanup(func() { client.Close() })
		admins = append(admins, client.Conn())
	}
	limit := func(clients string) func() {
		return func() {
			for _, admin := range admins {
				if err := admin.ConfigSet(r.t.Context(), "maxclients", clients).Err(); err != nil {
					r.t.Fatal(err)
				}
			}
		}
	}
	f.cause, f.begin, f.end, f.outcomes = "maxclients", limit("1"), limit("1000"), refusesNewClients()
}

func (r *redisStore) restored(f *fault) {
	r.maxTTL = restored.ttl // the length of the quorum's quarantine
	f.open, f.pausesAfterRestore = r.openClients(nil), r.topology == "quorum"
	restoring(f, func() func() {
		restore := r.Snapshot(r.t)
		return func() {
			restore()
			r.addWitness()
		}
	})
}
