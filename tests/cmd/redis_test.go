package cmd_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/longtest"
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

func TestRedisRunsExclude(t *testing.T) {
	t.Parallel()
	s := redisStore(servers.StartRedis(t, nil))
	dir := t.TempDir()
	count := filepath.Join(dir, "count")
	if err := os.WriteFile(count, []byte("0"), 0o600); err != nil {
		t.Fatal(err)
	}
	const n = 10
	var list []*process
	for range n {
		list = append(list, s.start(t, "run", "--quiet", "k", "--", "sh", "-c",
			`cd "$0" && mkdir busy && read n < count; echo $((n+1)) > count && rmdir busy`, dir))
	}
	for _, p := range list {
		p.expect(0)
	}
	if got, err := os.ReadFile(count); err != nil || strings.TrimSpace(string(got)) != strconv.Itoa(n) {
		t.Errorf("counted to %s, %v", got, err)
	}
}

// The lock of a holder that was killed ends with its TTL, and its command with
// itself.
func TestRedisHolderKilled(t *testing.T) {
	t.Parallel()
	s := redisStore(servers.StartRedis(t, nil))
	const ttl = 9 * time.Second
	p := s.start(t, "run", "--ttl", ttl.String(), "k", "--", "sh", "-c", "echo $$; exec sleep 1000")
	pid := int(number(t, p.line()))
	waiter := s.queue(t, "k")
	killed := time.Now()
	p.signal(syscall.SIGKILL)
	p.expect(-int(syscall.SIGKILL))
	eventually(t, "the command is killed", func() bool { return !alive(pid) })
	waiter.line()
	// It was renewed a third of the TTL before at the earliest.
	if took := time.Since(killed); took < ttl/3 || took > ttl+longtest.Pick(patience, 5*time.Second) {
		t.Errorf("the lock went over after %v", took)
	}
	waiter.let()
}

// A server that hangs for longer than the TTL: the command is dead before
// anybody else can have the lock.
func TestRedisHangs(t *testing.T) {
	t.Parallel()
	r := servers.StartRedis(t, nil)
	s := redisStore(r)
	const ttl = 12 * time.Second
	p := s.start(t, "run", "--ttl", ttl.String(), "k", "--", "sh", "-c", "trap '' TERM; echo $$; while :; do sleep 1000; done")
	pid := int(number(t, p.line()))
	r.Pause()
	paused := time.Now()
	eventually(t, "the command is killed", func() bool {
		took := time.Since(paused) // read first, so that a stall of the test does not count
		running := alive(pid)
		if running && took > ttl {
			t.Fatalf("the command is alive %v after the server hung; the TTL is %v", took, ttl)
		}
		return !running
	})
	p.expect(79)
	r.Resume()
	s.run(t, 0, "run", "k", "--", "true")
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

// A signal ends the wait, whether the server answers or hangs.
func TestRedisSignalWhileWaiting(t *testing.T) {
	t.Parallel()
	r := servers.StartRedis(t, nil)
	s := redisStore(r)
	holder, _ := s.hold(t, "k", "--ttl", "10m")
	waiter := s.queue(t, "k")
	waiter.signal(syscall.SIGINT)
	waiter.expect(130)
	if i := s.get(t, "k"); len(i.Waiters) != 0 {
		t.Errorf("it is still in the queue: %+v", i)
	}
	waiter = s.queue(t, "k")
	r.Pause()
	began := time.Now()
	waiter.signal(syscall.SIGTERM)
	waiter.says("the store may still grant the request")
	waiter.expect(143)
	if took := time.Since(began); took > longtest.Pick(20*time.Second, 3*time.Second) {
		t.Errorf("took %v", took)
	}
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
