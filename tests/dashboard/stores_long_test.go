//go:build long

package dashboard_test

import (
	"strings"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

func TestOtherStores(t *testing.T) {
	b := newFixture(t).browser()
	// dlm serve refuses etcd, but dlm ui must not.
	for _, store := range []string{"sqlite://" + t.TempDir() + "/locks.db", "etcd://" + servers.StartEtcd(t, nil).Addr()} {
		b.open(b.serve("ui", "--backend", store, "--allow-force").url + "/ui/#key?key=k")
		b.start(dlmPath, "--backend", store, "--connect-timeout=30s", "run", "--label=worker", "k", "--", "sleep", "300")
		b.await("#holders-table", "worker")
		b.click("#holders-table button")
		b.click("#confirm-release")
		b.await("#view", "Nobody holds this key")
		if strings.HasPrefix(store, "sqlite") {
			b.awaitRow("#timeline-table", "worker", "forced", "dashboard")
		}
	}

	nodes := servers.StartDLMCluster(t, 3, servers.DLMConfig{Program: dlmPath})
	b.open("http://" + nodes[0].Addr() + "/ui/#cluster")
	b.await(".stats", "3 of 3")
	nodes[1].Kill()
	nodes[2].Kill()
	b.await("#view", "The cluster has no leader")
	b.await("#members-table", "unreachable")
	b.checkLayout("no-leader")
	b.checkConsole()
}
