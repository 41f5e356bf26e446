package cmd_test

import (
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/tests/servers"
)

// fullServers start a server that accepts no more connections. They return its URL.
var fullServers = map[string]struct {
	limit string // what every message must name
	start func(*testing.T) string
}{
	"zookeeper": {"maxClientCnxns", func(t *testing.T) string {
		keepIdle := "-Dzookeeper.nio.sessionlessCnxnTimeout=120000"
		z := servers.StartZooKeeper(t, &servers.ZooKeeperConfig{Settings: []string{"maxClientCnxns=5"}, JavaArgs: []string{keepIdle}})
		return "zk://" + crowded(t, z[0].Addr())
	}},
	"consul": {"http_max_conns_per_client", func(t *testing.T) string {
		return "consul://" + crowded(t, servers.StartConsul(t, &servers.ConsulConfig{HCL: "limits{http_max_conns_per_client=5}"}).Addr())
	}},
	"consul-tls": {"http_max_conns_per_client", func(t *testing.T) string {
		c := servers.StartConsul(t, &servers.ConsulConfig{TLS: true, HCL: `limits{http_max_conns_per_client=5 https_handshake_timeout="2m"}`})
		return "consuls://" + crowded(t, c.Addr()) + "?ca=" + c.Dir() + "/ca.crt"
	}},
	"redis": {"maxclients", func(t *testing.T) string { return "redis://" + startFullRedis(t, false).Addr() }},
	"redis-tls": {"maxclients", func(t *testing.T) string {
		r := startFullRedis(t, true)
		return "rediss://" + r.Addr() + "?ca=" + r.Dir() + "/ca.crt"
	}},
	"postgres": {"connection limit", func(t *testing.T) string {
		pg := servers.StartPostgres(t, nil)
		pg.MustDo("postgres", "CREATE ROLE worker LOGIN CONNECTION LIMIT 0")
		return pg.URLFor("worker", "", "postgres")
	}},
	"mariadb": {"max_user_connections", func(t *testing.T) string {
		m := servers.StartMariaDB(t)
		m.MustDo("CREATE USER worker WITH MAX_USER_CONNECTIONS -1; GRANT ALL ON test.* TO worker")
		return "mysql://worker@" + m.Addr() + "/test"
	}},
}

// crowded returns an address whose connections exceed a server's limit of five for each client.
func crowded(t *testing.T, addr string) string {
	p := servers.StartProxy(t, addr)
	p.Crowd(t, 5)
	return p.Addr()
}

func startFullRedis(t *testing.T, withTLS bool) *servers.Redis {
	r := servers.StartRedis(t, &servers.RedisConfig{TLS: withTLS})
	only := redis.NewClient(&redis.Options{Addr: r.Addr(), TLSConfig: r.TLSConfig()})
	t.Cleanup(func() { only.Close() })
	if err := only.ConfigSet(t.Context(), "maxclients", "1").Err(); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestConnectionLimitIsNamed(t *testing.T) {
	t.Parallel()
	for name, server := range fullServers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := store{url: server.start(t), defaultTimeout: true}
			var commands []*process
			for _, line := range []string{"run k true", "run -n k true", "run --wait 3s k true", "get k", "ls"} {
				commands = append(commands, s.start(t, strings.Fields(line)...))
			}
			if out := s.run(t, 78, "doctor"); !strings.Contains(out, server.limit) {
				t.Errorf("doctor does not name %s:\n%s", server.limit, out)
			}
			for _, p := range commands {
				said := p.rest()
				<-p.ended
				if code := p.ProcessState.ExitCode(); code != 69 || !strings.Contains(said, server.limit) {
					t.Errorf("dlm %q: exit code %d, want 69 and a message that names %s: %s", p.Args[1:], code, server.limit, said)
				}
			}
		})
	}
}
