package faulttable

import (
	"context"
	"database/sql"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// shortage starts a store. useUp takes all connections that the application and its neighbours can get.
type shortage func(rig.Fixture) (_ opener, useUp func())

var shortages = map[string]shortage{
	"consul/agent-limit":           consulAtLimit,
	"consul/own-client":            consulOwnClientAtLimit,
	"daemon/http1-proxy":           daemonProxyAtLimit,
	"postgres/pool-and-server":     pgxPoolUsedUp,
	"postgres-sql/pool-and-server": sqlPoolUsedUp(false),
	"postgres-sql/with-renewal-db": sqlPoolUsedUp(true),
	"redis/pools":                  redisPoolsUsedUp("single"),
	"redis-sentinel/pools":         redisPoolsUsedUp("sentinel"),
	"redis-cluster/pools":          redisPoolsUsedUp("cluster"),
	"redis-quorum/pools":           redisPoolsUsedUp("quorum"),
}

// runShortages uses the connections up as soon as a lock is granted. It must outlive its TTL.
func runShortages(t *testing.T) {
	var running sync.WaitGroup
	defer running.Wait()
	run := func(name string, start shortage) {
		running.Go(func() { t.Run(name, func(t *testing.T) { runShortage(rig.Fixture{T: t}, start) }) })
	}
	for name, start := range shortages {
		run(name, start)
	}
	for name, start := range slowStores {
		if name != "sqlite" {
			run(name+"/refused", start.refusing)
		}
	}
}

func runShortage(f rig.Fixture, start shortage) {
	l := whileStarting(func() *dlm.Lock {
		open, useUp := start(f)
		l, err := openManager(f.T, open, nil).TryLock(f.Ctx(), "held", shortTTL)
		f.Must(err)
		useUp()
		return l
	})
	cellsRun.Add(1)
	select {
	case <-l.Done():
		f.Errorf("the lock was lost: %v", l.Err())
	case <-time.After(shortTTL * 3 / 2):
	}
}

func (start slowStore) refusing(f rig.Fixture) (opener, func()) {
	r := start(f.T)(f.T)
	return r.open, func() { r.eachProxy((*servers.Proxy).RefuseNew) }
}

// consulDialer returns a dialer whose connections the agent refuses once useUp has been called.
func consulDialer(f rig.Fixture) (dial func(context.Context, string, string) (net.Conn, error), addr string, useUp func()) {
	s, _ := startConsul(f.T, &servers.ConsulConfig{HCL: "limits{http_max_conns_per_client=200}"})
	crowded := servers.StartProxy(f.T, s.Addr())
	crowded.Crowd(f.T, 200)
	var full atomic.Bool
	dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, pick(full.Load(), crowded.Addr(), s.Addr()))
	}
	return dial, s.Addr(), func() { full.Store(true) }
}

func consulAtLimit(f rig.Fixture) (opener, func()) {
	dial, addr, useUp := consulDialer(f)
	return func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		return consullock.OpenLockManager(&consullock.Config{Addresses: []string{addr}, Dial: dial}, cfg, nil)
	}, useUp
}

func consulOwnClientAtLimit(f rig.Fixture) (opener, func()) {
	dial, addr, useUp := consulDialer(f)
	transport := &http.Transport{DialContext: dial}
	f.Cleanup(transport.CloseIdleConnections)
	client, err := api.NewClient(&api.Config{Address: addr, HttpClient: &http.Client{Transport: transport}})
	f.Must(err)
	return func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		return consullock.NewLockManager(client, cfg, nil)
	}, useUp
}

func daemonProxyAtLimit(f rig.Fixture) (opener, func()) {
	node, _ := startDaemon(f.T)
	http1 := httptest.NewServer(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: node.Addr()}))
	f.Cleanup(http1.Close)
	p := servers.StartProxy(f.T, http1.Listener.Addr().String())
	return openURL("dlm://" + p.Addr()), p.RefuseNew
}

// fillServer refuses further clients. The connection for renewals opens at the same time as the
// first lock is granted, so it waits for that, but not until a renewal is due.
func (s *postgresStore) fillServer() {
	for giveUp := time.Now().Add(shortTTL / 5); time.Now().Before(giveUp); time.Sleep(10 * time.Millisecond) {
		if len(s.do("select pid from pg_stat_activity where usename = 'app' and state = 'idle'")) > 1 {
			break
		}
	}
	s.do("alter role app connection limit 0")
}

func pgxPoolUsedUp(f rig.Fixture) (opener, func()) {
	s := postgresTables.start(f.T)
	pool, err := pgxpool.New(f.Context(), s.url("&pool_max_conns=1"))
	f.Must(err)
	f.Cleanup(pool.Close)
	open := func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		return pglock.NewLockManager(pool, cfg, nil)
	}
	return open, func() {
		conn, err := pool.Acquire(f.Ctx())
		f.Must(err)
		f.Cleanup(conn.Release)
		s.fillServer()
	}
}

func sqlPoolUsedUp(renewalDB bool) shortage {
	return func(f rig.Fixture) (opener, func()) {
		s := postgresSQL.start(f.T)
		newDB := func() *sql.DB {
			db, err := sql.Open("pgx", s.url(""))
			f.Must(err)
			f.Cleanup(func() { _ = db.Close() })
			db.SetMaxOpenConns(1)
			return db
		}
		db := newDB()
		b, err := pglock.NewDB(db, &pglock.Options{RenewalDB: pick(renewalDB, newDB(), nil)})
		f.Must(err)
		open := func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) { return dlm.NewManager(b, cfg) }
		return open, func() {
			conn, err := db.Conn(f.Context())
			f.Must(err)
			f.Cleanup(func() { _ = conn.Close() })
			s.fillServer()
		}
	}
}

// redisPoolsUsedUp runs a blocking pipeline on every connection of both pools.
func redisPoolsUsedUp(topology string) shortage {
	return func(f rig.Fixture) (opener, func()) {
		r := startRedisStore(f.T, topology)
		var workers sync.WaitGroup
		f.Cleanup(workers.Wait) // after the clients are closed
		block := func(_ context.Context, node *redis.Client) error {
			patient := node.WithTimeout(patience)
			for range node.Options().PoolSize + redis.DefaultPipelinePoolSize {
				workers.Go(func() {
					pipe := patient.Pipeline()
					pipe.Do(f.Context(), "wait", 1, 0) // there is no replica
					_, _ = pipe.Exec(f.Context())
				})
			}
			return nil
		}
		return r.openClients(nil), func() {
			for _, client := range r.clients {
				if cluster, ok := client.(*redis.ClusterClient); ok {
					f.Must(cluster.ForEachMaster(f.Ctx(), block))
				} else {
					f.Must(block(f.Ctx(), client.(*redis.Client)))
				}
			}
		}
	}
}
