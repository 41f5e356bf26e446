package faulttable

import (
	"context"
	"database/sql"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// slowStore starts the servers that the slow rows of one store share.
type slowStore func(*testing.T) routeFunc

// routeFunc returns a route for one row.
type routeFunc func(*testing.T) *route

var slowStores = map[string]slowStore{
	"consul":                 slowConsul,
	"daemon":                 slowDaemon,
	"etcd":                   slowEtcd,
	"kubernetes":             slowKubernetes,
	"mariadb":                slowMySQL(servers.StartMariaDB),
	string(postgresTables):   postgresTables.slow,
	string(postgresAdvisory): postgresAdvisory.slow,
	string(postgresSQL):      postgresSQL.slow,
	"sqlite":                 func(*testing.T) routeFunc { return slowSQLite },
	"zookeeper":              slowZooKeeper,
}

func init() {
	for _, topology := range servers.RedisTopologies {
		slowStores[strings.TrimSuffix("redis-"+topology, "-single")] = slowRedis(topology, false)
		slowStores[strings.TrimSuffix("redis-"+topology, "-single")+"-own-client"] = slowRedis(topology, true)
	}
	if longtest.Enabled {
		slowStores["mysql"] = slowMySQL(servers.StartMySQL)
	}
}

// proxied returns a route to a store whose URL has one address.
func proxied(t *testing.T, addr string, url func(addr string) string) *route {
	p := servers.StartProxy(t, addr)
	return through(openURL(url(p.Addr())), openURL(url(addr)), p)
}

// slowRedis starts a deployment for each row, because that announces its proxies.
func slowRedis(topology string, ownClient bool) slowStore {
	return func(*testing.T) routeFunc {
		return func(t *testing.T) *route {
			s := startRedisStore(t, topology)
			direct := s.openClients(s.bypass)
			if ownClient {
				r := through(s.openClients(nil), direct, s.Proxies...)
				for _, state := range []*slowState{floodOfReads, floodOfAcquisitions} {
					r.notApplicable[state] = "the client differs from that of a URL only in its timeouts and handshake"
				}
				return r
			}
			return through(openURL(s.URL("redis")+"?"+s.Login(s.passwordFile)), direct, s.Proxies...)
		}
	}
}

func slowEtcd(t *testing.T) routeFunc {
	s := servers.StartEtcd(t, nil)
	return func(t *testing.T) *route {
		r := proxied(t, s.Addr(), func(addr string) string { return "etcd://" + addr })
		return r.throttledBy(func(t *testing.T) func() {
			front := servers.StartEtcdFront(t, s.Addr())
			r.open = openURL("etcd://" + front.Addr())
			return func() {
				front.Respond(servers.GRPCStatus(int(codes.ResourceExhausted), "etcdserver: too many requests"))
				time.AfterFunc(stallTime, front.Resume)
			}
		})
	}
}

// throttleHTTP puts a proxy before a store, and returns its address and the beginning of the state.
func throttleHTTP(t *testing.T, store string) (addr string, begin func()) {
	addr, upstream := startReverseProxy(t, store)
	refusing := startErrorServerWith(t, http.StatusTooManyRequests, http.Header{"Retry-After": {"32"}})
	return addr, func() {
		upstream.Store(&refusing)
		time.AfterFunc(stallTime, func() { upstream.Store(&store) })
	}
}

// overHTTP returns the routes to a store that speaks HTTP without TLS.
func overHTTP(scheme, store string) routeFunc {
	url := func(addr string) string { return scheme + "://" + addr }
	return func(t *testing.T) *route {
		r := proxied(t, store, url)
		return r.throttledBy(func(t *testing.T) func() {
			addr, begin := throttleHTTP(t, store)
			r.open = openURL(url(addr))
			return begin
		})
	}
}

func slowConsul(t *testing.T) routeFunc {
	s, _ := startConsul(t, nil)
	return overHTTP("consul", s.Addr())
}

func slowDaemon(t *testing.T) routeFunc {
	node, _ := startDaemon(t)
	return overHTTP("dlm", node.Addr())
}

func slowKubernetes(t *testing.T) routeFunc {
	sharedAPIServer(t)
	return func(t *testing.T) *route {
		s, f := startKube(t)
		p := servers.StartProxy(t, s.Addr())
		r := through(openURL(s.user.StoreURL(p.Addr())), f.witness, p)
		return r.throttledBy(func(t *testing.T) func() {
			addr, begin := throttleHTTP(t, s.startPlainProxy(func(r *http.Request) { r.Header.Set("Authorization", "Bearer "+s.user.Token) }))
			r.open = s.open("server: http://"+addr, "")
			return begin
		})
	}
}

func slowMySQL(start func(servers.TB, ...string) *servers.MySQL) slowStore {
	return func(t *testing.T) routeFunc {
		server := start(t)
		return func(t *testing.T) *route {
			s := mysqlStore{Fixture: rig.Fixture{T: t}, server: server, name: rig.Namespace(), proxy: servers.StartProxy(t, server.Addr())}
			s.setUp()
			return through(s.open(""), openURL(server.URL("table="+s.name)), s.proxy)
		}
	}
}

func (c postgresClient) slow(t *testing.T) routeFunc {
	shared := c.start(t, "max_connections=1000") // database/sql opens one for each caller
	return func(t *testing.T) *route {
		s := *shared
		s.t, s.proxy = t, servers.StartProxy(t, s.Addr())
		f := s.fault("", &fault{})
		return through(f.open, f.witness, s.proxy)
	}
}

func slowZooKeeper(t *testing.T) routeFunc {
	s := servers.StartZooKeeper(t, nil)[0]
	return func(t *testing.T) *route {
		return proxied(t, s.Addr(), func(addr string) string { return "zk://" + addr })
	}
}

// slowSQLite is slow because another connection holds the file's write lock.
func slowSQLite(t *testing.T) *route {
	path := filepath.Join(t.TempDir(), "locks.db")
	r := through(openURL("sqlite://"+path), openURL("sqlite://"+path))
	r.notApplicable[noNewConnections] = "a file is used without a network"
	var writing sync.WaitGroup
	t.Cleanup(writing.Wait)
	r.stall = func() { writing.Go(func() { blockWriters(t, path, stallTime) }) }
	r.delay = func() {
		writing.Go(func() {
			for t.Context().Err() == nil {
				blockWriters(t, path, responseDelay)
				time.Sleep(responseDelay / 6)
			}
		})
	}
	return r
}

func blockWriters(t *testing.T, path string, d time.Duration) {
	db, err := sql.Open("sqlite", "file:"+path+"?_busy_timeout=60000")
	if err == nil {
		defer db.Close()
		_, err = db.ExecContext(context.Background(), "BEGIN IMMEDIATE")
	}
	if err != nil {
		t.Error(err)
	}
	time.Sleep(d)
}
