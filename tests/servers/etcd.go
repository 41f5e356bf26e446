package servers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// EtcdConfig says what kind of server to start. The zero value is the newest
// version, which does not wait for the disk.
type EtcdConfig struct {
	// Old takes the oldest supported version, the program etcd that is installed
	// on the machine, in place of the newest one, which is built from its module.
	Old bool
	// Args are further arguments, such as "--quota-backend-bytes", "16777216".
	// They win over those of the package.
	Args []string
	// Sync has each change written to disk before it is answered, as it is by
	// default outside of tests. The old version always does.
	Sync bool
	// TLS has the server speak TLS and not plain TCP to clients.
	TLS bool
	// Program replaces the default build of etcdnode; see [BuildServer].
	Program string
}

// StartEtcd starts one server. It returns when the server serves requests. A nil
// cfg is the zero value.
func StartEtcd(tb TB, cfg *EtcdConfig) *Etcd {
	tb.Helper()
	return StartEtcdCluster(tb, 1, cfg)[0]
}

// StartEtcdCluster starts n members of one cluster. It returns when all of them
// serve requests. A nil cfg is the zero value.
func StartEtcdCluster(tb TB, n int, cfg *EtcdConfig) []*Etcd {
	tb.Helper()
	if cfg == nil {
		cfg = &EtcdConfig{}
	}
	spec := memberSpec{what: "etcd", bin: cmp.Or(cfg.Program, etcdProgram(tb, cfg.Old)), count: n, extraPorts: 1, tls: cfg.TLS}
	return startMembers(tb, spec, func(i int, all []*Etcd) {
		e := all[i]
		e.old = cfg.Old
		e.argv, e.ready = func() []string { return e.args(cfg, all) }, e.healthy
	})
}

// Etcd is one member. It keeps its ports and directory across restarts. Its
// methods are safe for concurrent use, but those that fail the test are for the
// test's goroutine.
type Etcd struct {
	member
	old bool
}

func (e *Etcd) name() string { return fmt.Sprintf("n%d", e.port) }

func (e *Etcd) peerURL() string { return "http://" + address(e.extraPorts[0]) }

func (e *Etcd) args(cfg *EtcdConfig, all []*Etcd) []string {
	var cluster []string
	for _, m := range all {
		cluster = append(cluster, m.name()+"="+m.peerURL())
	}
	args := []string{
		"--name", e.name(),
		"--data-dir", filepath.Join(e.dir, "data"),
		"--listen-client-urls", e.url(),
		"--listen-peer-urls", e.peerURL(),
		"--initial-cluster", strings.Join(cluster, ","),
		"--initial-cluster-token", all[0].dir,
	}
	if len(all) == 1 {
		// A lone member has no failover. This only shortens its start, and lowers the
		// shortest lease from 2s to 1s.
		args = append(args, "--heartbeat-interval", "50", "--election-timeout", "500")
	}
	if cfg.TLS {
		args = append(args, "--cert-file", filepath.Join(e.dir, certFile), "--key-file", filepath.Join(e.dir, keyFile))
	}
	switch {
	case cfg.Old:
		args = append(args, "--advertise-client-urls", e.url(), "--initial-advertise-peer-urls", e.peerURL(),
			"--logger", "zap", "--log-level", "warn")
	case !cfg.Sync:
		args = append(args, "--unsafe-no-fsync")
	}
	return append(args, cfg.Args...)
}

// RestartEmpty restarts the server without its data.
func (e *Etcd) RestartEmpty() {
	e.tb.Helper()
	e.Kill()
	if err := os.RemoveAll(filepath.Join(e.dir, "data")); err != nil {
		e.tb.Fatalf("servers: %v", err)
	}
	e.Restart()
}

// healthy requests a read that needs a leader.
func (e *Etcd) healthy(ctx context.Context) error {
	_, err := e.request(ctx, http.MethodGet, "/health", nil, nil)
	return err
}

// Metric returns a number that the server counts, the sum of those whose name
// and labels begin like this, such as `grpc_server_started_total{`.
func (e *Etcd) Metric(begin string) float64 {
	e.tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 5*askPatience)
	defer cancel()
	body, err := e.request(ctx, http.MethodGet, "/metrics", nil, nil)
	if err != nil {
		e.tb.Fatalf("servers: etcd on %s: %v", e.Addr(), err)
	}
	var sum float64
	for line := range strings.Lines(string(body)) {
		if !strings.HasPrefix(line, begin) {
			continue
		}
		var n float64
		fields := strings.Fields(line)
		if _, err := fmt.Sscan(fields[len(fields)-1], &n); err == nil {
			sum += n
		}
	}
	return sum
}

// leaderOf is what a member says through its metrics.
const isLeader = "etcd_server_is_leader "

// EtcdLeader waits until one of some members leads the cluster, and returns it.
// Dead and paused ones are not asked.
func EtcdLeader(tb TB, members []*Etcd) *Etcd {
	tb.Helper()
	var leader *Etcd
	err := poll(changePatience, func(ctx context.Context) error {
		for _, e := range members {
			if !e.running() || e.probe(ctx) != nil {
				continue
			}
			if e.Metric(isLeader) == 1 {
				leader = e
				return nil
			}
		}
		return errors.New("none of them leads")
	})
	if err != nil {
		tb.Fatalf("servers: etcd: %v", err)
	}
	return leader
}

// EtcdAddrs returns the addresses of members.
func EtcdAddrs(members []*Etcd) []string {
	return memberAddrs(members)
}

// etcdProgram returns the path of the program, and builds it if it is the newest
// and has not been built yet.
func etcdProgram(tb TB, old bool) string {
	tb.Helper()
	if old {
		return command(tb, "etcd")
	}
	path, err := builtProgram("etcdnode")
	if err != nil {
		Missing(tb, fmt.Sprintf("etcdnode cannot be built: %v", err))
	}
	return path
}

// buildPatience bounds the building of a server.
const buildPatience = 10 * time.Minute
