package rig

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// Store is a running store, for scenarios that apply to all backends.
type Store struct {
	URL string
	// Kill kills all its servers. It is nil for a store without servers.
	Kill func()
}

// StoreKind starts the smallest deployment of one backend.
type StoreKind struct {
	Name  string
	Start func(testing.TB) Store
}

// Stores lists the backends that keep their locks in another product's store.
var Stores = []StoreKind{
	{"sqlite", func(tb testing.TB) Store {
		return Store{URL: "sqlite://" + filepath.Join(tb.TempDir(), "locks.db")}
	}},
	{"redis", func(tb testing.TB) Store {
		s := servers.StartRedis(tb, nil)
		return Store{"redis://" + s.Addr(), s.Kill}
	}},
	{"redis-quorum", startQuorum},
	{"etcd", func(tb testing.TB) Store {
		s := servers.StartEtcd(tb, nil)
		return Store{"etcd://" + s.Addr(), s.Kill}
	}},
	{"postgres", func(tb testing.TB) Store {
		s := servers.StartPostgres(tb, nil)
		return Store{s.URL("postgres") + "&create_schema=true", s.Kill}
	}},
	{"postgres-advisory", func(tb testing.TB) Store {
		s := servers.StartPostgres(tb, nil)
		return Store{s.URL("postgres") + "&create_schema=true&mode=advisory", s.Kill}
	}},
	{"mysql", func(tb testing.TB) Store {
		s := servers.StartMySQL(tb)
		return Store{s.URL("create_schema=true"), s.Kill}
	}},
	{"zookeeper", func(tb testing.TB) Store {
		s := servers.StartZooKeeper(tb, nil)[0]
		return Store{"zk://" + s.Addr(), s.Kill}
	}},
	{"consul", func(tb testing.TB) Store {
		s := servers.StartConsul(tb, nil)
		return Store{"consul://" + s.Addr(), s.Kill}
	}},
	{"kubernetes", func(tb testing.TB) Store {
		s := servers.StartKubernetes(tb)
		return Store{s.NewNamespace(tb).NewUser("app", servers.KubeVerbs...).StoreURL(s.Addr()), s.Kill}
	}},
}

// StartStores starts all stores, one at a time, and returns their URLs by name. It leaves
// out those that are not installed, each with a skipped subtest.
func StartStores(t *testing.T) map[string]string {
	urls := map[string]string{}
	for _, kind := range Stores {
		t.Run("start "+kind.Name, func(sub *testing.T) { urls[kind.Name] = kind.Start(Outlive(sub, t)).URL })
	}
	return urls
}

// Outlive lets a subtest start a server that lasts until the parent ends.
func Outlive(sub, parent testing.TB) testing.TB { return outliving{sub, parent} }

type outliving struct {
	testing.TB
	parent testing.TB
}

func (o outliving) Cleanup(f func())                { o.parent.Cleanup(f) }
func (o outliving) Logf(format string, args ...any) { o.parent.Logf(format, args...) }
func (o outliving) TempDir() string                 { return o.parent.TempDir() }

func startQuorum(tb testing.TB) Store {
	nodes := servers.StartMasters(tb, 3, nil)
	var addrs []string
	for _, node := range nodes {
		addrs = append(addrs, node.Addr())
	}
	return Store{"redis+quorum://" + strings.Join(addrs, ","), func() {
		for _, node := range nodes {
			node.Kill()
		}
	}}
}
