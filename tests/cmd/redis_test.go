package cmd_test

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func redisStore(s *servers.Redis) store { return store{url: "redis://" + s.Addr()} }

func clusterStore(c *servers.Cluster) store {
	return store{url: "redis+cluster://" + strings.Join(c.Addrs(), ",")}
}

func sentinelStore(s *servers.Sentinels, query string) store {
	return store{url: "redis+sentinel://" + strings.Join(s.Addrs(), ",") + "/" + s.MasterName + query}
}

func quorumStore(list []*servers.Redis) store {
	var addrs []string
	for _, s := range list {
		addrs = append(addrs, s.Addr())
	}
	return store{url: rig.PatientURL("redis+quorum://" + strings.Join(addrs, ","))}
}

// All commands work on the topologies that TestEveryStore leaves out.
func TestRedis(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		open func(t *testing.T) store
	}{
		{"sentinel", func(t *testing.T) store {
			return sentinelStore(servers.StartSentinel(t, &servers.SentinelConfig{DefaultTimeouts: true}), "?replicas=1&replica_timeout=2s")
		}},
		{"cluster", func(t *testing.T) store { return clusterStore(servers.StartCluster(t, 3, 0)) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			testCommands(t, c.open(t))
		})
	}
}

// ignoresSIGTERM is a command that prints its process id, and runs until SIGKILL.
var ignoresSIGTERM = []string{"sh", "-c", "trap '' TERM; echo $$; exec sleep 1000"}

// queueSuccessor starts a dlm whose command fails if the process pid still exists when
// it begins. It returns when that dlm waits for the key k.
func (s store) queueSuccessor(t *testing.T, pid string) *process {
	t.Helper()
	p := s.start(t, "run", "k", "--", "test", "!", "-e", "/proc/"+pid)
	p.says("waiting for")
	return p
}

// The command of a killed dlm is dead when the lock expires and its successor begins.
func TestRedisHolderKilled(t *testing.T) {
	t.Parallel()
	s := redisStore(servers.StartRedis(t, nil))
	p := s.start(t, append([]string{"run", "--ttl", "9s", "k", "--"}, ignoresSIGTERM...)...)
	successor := s.queueSuccessor(t, p.line())
	p.signal(syscall.SIGKILL)
	p.expect(-int(syscall.SIGKILL))
	successor.expect(0)
}

// The command of a dlm that is cut off from the store is dead when its successor begins.
func TestRedisHolderCutOff(t *testing.T) {
	t.Parallel()
	r := servers.StartRedis(t, nil)
	proxy := servers.StartProxy(t, r.Addr())
	p := store{url: "redis://" + proxy.Addr()}.start(t, append([]string{"run", "--ttl", "12s", "k", "--"}, ignoresSIGTERM...)...)
	successor := redisStore(r).queueSuccessor(t, p.line())
	proxy.Blackhole()
	successor.expect(0)
	p.says("was not renewed in time")
	p.expect(79)
}

// A pause after a failover is reported as such, although it outlasts --connect-timeout.
func TestRedisPause(t *testing.T) {
	t.Parallel()
	s := store{url: "redis://" + servers.StartRedis(t, nil).Addr() + "?failover=safe", defaultTimeout: true}
	if msg := s.fails(t, 69, "grants are paused", "run", "-n", "k", "true"); strings.Contains(msg, "--connect-timeout") {
		t.Errorf("got %s", msg)
	}
}

// A quorum goes on without a minority.
func TestRedisQuorumWithoutOne(t *testing.T) {
	t.Parallel()
	list := servers.StartMasters(t, 3, &servers.RedisConfig{Persist: true})
	s := quorumStore(list)
	p, token := s.hold(t, "k")
	waiter := s.queue(t, "k")
	list[1].Kill()
	p.let()
	if next := waiter.line(); number(t, next) <= number(t, token) {
		t.Errorf("token %s follows %s", next, token)
	}
	waiter.let()
}

// A signal ends the wait while the server hangs.
func TestRedisSignalWhileWaiting(t *testing.T) {
	t.Parallel()
	r := servers.StartRedis(t, nil)
	s := redisStore(r)
	holder, _ := s.hold(t, "k", "--ttl", "10m")
	waiter := s.queue(t, "k")
	r.Pause()
	waiter.signal(syscall.SIGINT)
	waiter.says("the store may still grant the request")
	waiter.expect(130)
	r.Resume()
	holder.let()
}

func TestRedisPassword(t *testing.T) {
	t.Parallel()
	const password = "p@ss/w:rd?#%"
	r := servers.StartRedis(t, &servers.RedisConfig{Args: []string{"--requirepass", password}})
	inURL := store{url: "redis://:p%40ss%2Fw%3Ard%3F%23%25@" + r.Addr()}
	inEnv := store{url: "redis://" + r.Addr(), env: []string{"DLM_REDIS_PASSWORD=" + password}}
	for _, s := range []store{inURL, inEnv} {
		s.run(t, 0, "run", "k", "--", "true")
	}
	wrong := store{url: inEnv.url, env: []string{"DLM_REDIS_PASSWORD=S3CRET"}}
	for _, args := range [][]string{{"ls"}, {"run", "k", "--", "true"}} {
		p := wrong.start(t, args...)
		p.expect(69)
		if msg := p.said.String(); strings.Contains(msg, "S3CRET") || !strings.Contains(msg, "WRONGPASS") {
			t.Errorf("%v: message %q", args, msg)
		}
	}
	if out := wrong.run(t, 78, "doctor"); strings.Contains(out, "S3CRET") || !strings.HasPrefix(out, "critical  authentication") {
		t.Errorf("doctor says %s", out)
	}
}

func TestRedisOverTLS(t *testing.T) {
	t.Parallel()
	r := servers.StartRedis(t, &servers.RedisConfig{TLS: true})
	ca := filepath.Join(r.Dir(), "ca.crt")
	store{url: "rediss://" + r.Addr() + "?ca=" + ca}.run(t, 0, "run", "k", "--", "true")
	store{url: "rediss://" + r.Addr() + "?insecure=true"}.run(t, 0, "run", "k", "--", "true")
	store{url: "rediss://" + r.Addr() + "?server_name=localhost&ca=" + ca}.run(t, 0, "run", "k", "--", "true")
	for _, s := range []store{
		{url: "rediss://" + r.Addr()},
		{url: "rediss://" + r.Addr() + "?server_name=other&ca=" + ca},
		{url: "redis://" + r.Addr()},
	} {
		s.fails(t, 69, "TLS", "run", "--connect-timeout=3", "k", "--", "true")
		if out := s.run(t, 78, "doctor"); !strings.HasPrefix(out, "critical  TLS") {
			t.Errorf("%s: doctor says %s", s.url, out)
		}
	}
}

func TestRedisDoctor(t *testing.T) {
	t.Parallel()
	r := servers.StartRedis(t, nil)
	s := redisStore(r)
	out := s.run(t, 0, "doctor")
	if !strings.HasPrefix(out, "warning  persistence  "+r.Addr()) || !strings.Contains(out, "\n    fix: CONFIG SET appendonly yes") {
		t.Errorf("doctor says %s", out)
	}
	s.run(t, 78, "doctor", "--strict")
	r.MustDo("CONFIG", "SET", "appendonly", "yes")
	s.run(t, 0, "doctor", "--strict")
	r.MustDo("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
	r.MustDo("CONFIG", "SET", "maxmemory", "100mb")
	out = s.run(t, 78, "doctor", "--json")
	var list []struct{ Severity, Check, Server, Detail, Fix string }
	if err := json.Unmarshal([]byte(out), &list); err != nil || len(list) < 8 {
		t.Fatalf("%v: %s", err, out)
	}
	if f := list[0]; f.Severity != "critical" || f.Check != "eviction" || f.Server != r.Addr() || !strings.Contains(f.Fix, "noeviction") {
		t.Errorf("the first finding is %+v", f)
	}
	r.Kill()
	if out := s.run(t, 78, "doctor"); !strings.HasPrefix(out, fmt.Sprintf("critical  connection  %s  ", r.Addr())) {
		t.Errorf("doctor says %s", out)
	}
}
