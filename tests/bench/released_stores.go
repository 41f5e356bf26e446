package main

import (
	"context"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/go-dlm/dlm/tests/servers"
)

// releasedKind starts one store for releasedCommand.
type releasedKind struct {
	name  string
	start func(servers.TB) releasedStore
}

var releasedKinds = []releasedKind{
	{"consul", releasedConsul},
	{"sqlite", releasedSQLite},
	{"raft", releasedRaft},
	{"redis-quorum", func(tb servers.TB) releasedStore { return releasedRedis(tb, "redis+quorum", 3) }},
	{"postgres", func(tb servers.TB) releasedStore { return releasedPostgres(tb, "table") }},
	{"mysql", releasedMySQL},
	{"etcd", releasedEtcd},
	{"zookeeper", releasedZooKeeper},
	{"postgres-advisory", func(tb servers.TB) releasedStore { return releasedPostgres(tb, "advisory") }},
	{"redis", func(tb servers.TB) releasedStore { return releasedRedis(tb, "redis", 1) }},
	{"memory", func(servers.TB) releasedStore { return releasedStore{url: memoryURL} }},
}

func releasedNames() (names []string) {
	for _, kind := range releasedKinds {
		names = append(names, kind.name)
	}
	return names
}

// releasedStore is a running store. Of several servers, it describes the first.
// A field other than url is zero where it does not apply.
type releasedStore struct {
	url string
	pid int
	dir string
	// data returns the size of the data in bytes, as the server reports it.
	data func() float64
}

// sizes returns bytes, or NaN for what does not apply.
func (s releasedStore) sizes() (data, memory, disk float64) {
	data, memory, disk = math.NaN(), math.NaN(), math.NaN()
	if s.data != nil {
		data = s.data()
	}
	if s.pid != 0 {
		memory = treeMemory(s.pid)
	}
	if s.dir != "" {
		disk = diskUse(s.dir)
	}
	return data, memory, disk
}

func releasedSQLite(tb servers.TB) releasedStore {
	dir := stores["embedded"].start(tb)[""][0].addr
	return releasedStore{url: "sqlite://" + filepath.Join(dir, "locks.db"), dir: dir}
}

func releasedRedis(tb servers.TB, scheme string, count int) releasedStore {
	nodes := servers.StartMasters(tb, count, nil)
	var addrs []string
	for _, node := range nodes {
		addrs = append(addrs, node.Addr())
	}
	return releasedStore{url: scheme + "://" + strings.Join(addrs, ","), pid: nodes[0].Pid(), data: func() float64 {
		return numberAfter(fmt.Sprint(nodes[0].MustDo("INFO", "memory")), "used_memory:")
	}}
}

func releasedPostgres(tb servers.TB, mode string) releasedStore {
	p := servers.StartPostgres(tb, &servers.PostgresConfig{Durable: true, Settings: []string{"shared_buffers=128MB"}})
	const size = "select sum(pg_total_relation_size(relid)) from pg_stat_user_tables"
	return releasedStore{url: p.URL("postgres") + "&create_schema=true&mode=" + mode, pid: p.Pid(), dir: p.Dir(), data: func() float64 {
		return numberAfter(p.MustDo("postgres", size)[0][0], "")
	}}
}

func releasedEtcd(tb servers.TB) releasedStore {
	e := servers.StartEtcd(tb, &servers.EtcdConfig{Sync: true})
	return releasedStore{url: "etcd://" + e.Addr(), pid: e.Pid(), dir: e.Dir(), data: func() float64 {
		return e.Metric("etcd_mvcc_db_total_size_in_use_in_bytes ")
	}}
}

func releasedZooKeeper(tb servers.TB) releasedStore {
	z := servers.StartZooKeeper(tb, &servers.ZooKeeperConfig{Sync: true})[0]
	return releasedStore{url: "zk://" + z.Addr(), pid: z.Pid(), dir: z.Dir(), data: func() float64 {
		report, err := z.Ask(context.Background(), "mntr")
		if err != nil {
			tb.Fatalf("ZooKeeper: %v", err)
		}
		return numberAfter(report, "zk_approximate_data_size")
	}}
}

func releasedConsul(tb servers.TB) releasedStore {
	c := servers.StartConsul(tb, &servers.ConsulConfig{Sync: true, DefaultSessions: true, DefaultElections: true})
	return releasedStore{url: "consul://" + c.Addr(), pid: c.Pid(), dir: c.Dir()}
}

func releasedRaft(tb servers.TB) releasedStore {
	node := servers.StartDLMCluster(tb, 1, servers.DLMConfig{Program: os.Getenv(serverVariable)})[0]
	return releasedStore{url: "dlm://" + node.Addr(), pid: node.Pid(), dir: node.DataDir()}
}

// numberAfter returns the number that follows a prefix in a line of text, or NaN.
func numberAfter(text, prefix string) float64 {
	for line := range strings.Lines(text) {
		var n float64
		if rest, found := strings.CutPrefix(line, prefix); found {
			if _, err := fmt.Sscan(rest, &n); err == nil {
				return n
			}
		}
	}
	return math.NaN()
}

// treeMemory returns the proportional set size of a process and its children, which
// counts shared pages once.
func treeMemory(pid int) float64 {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
	total := 1024 * numberAfter(string(text), "Pss:")
	children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", pid))
	for field := range strings.FieldsSeq(string(children)) {
		child, _ := strconv.Atoi(field)
		if size := treeMemory(child); !math.IsNaN(size) { // it may have ended
			total += size
		}
	}
	return total
}

// diskUse returns the allocated size of the files in a directory tree.
func diskUse(dir string) (total float64) {
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil { // files come and go
			total += 512 * float64(info.Sys().(*syscall.Stat_t).Blocks)
		}
		return nil
	})
	return total
}
