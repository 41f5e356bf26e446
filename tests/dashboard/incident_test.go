package dashboard_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// Four holds end while no page is open, and then the leader is replaced. The test mostly
// waits, so it has its own browser and runs beside the others.
func TestAfterAnIncident(t *testing.T) {
	f := newFixture(t)
	nodes := servers.StartDLMCluster(f, 3, servers.DLMConfig{Program: dlmPath, Args: []string{servers.DLMSlowCommits}})
	store := "dlm://" + strings.Join(servers.DLMAddrs(nodes), ",") + "?timeout=30s"
	start := func(args ...string) *process {
		return f.start(dlmPath, append([]string{"--backend", store, "--connect-timeout=30s"}, args...)...)
	}
	backend := f.backend(store)

	killed := start("run", "--label=worker-4", "--ttl=4s", "job/4", "--", "sh", "-c", "echo started; exec sleep 300")
	killed.log.Await(f, "started")
	f.Must(killed.Process.Kill())
	f.Granted(backend, driver.Request{Key: "job/2", Owner: "worker-2", TTL: 2 * time.Second, Limit: 1})
	f.wantExit(start("run", "--label=worker-1", "job/1", "--", "sh", "-c", "exit 3"), 3)
	forced := f.Acquire(f.manager(store, "worker-3"), "job/3", time.Hour)
	f.wantExit(start("release", "--force", "job/3", fmt.Sprint("--token=", forced.Token)), 0)
	inspector, _ := driver.As[driver.Inspector](backend)
	f.Until("the leases have expired", func() bool {
		keys, err := inspector.List(f.Ctx(), "", "", 0)
		return err == nil && len(keys) == 0
	})

	old := nodes[servers.DLMLeader(f, nodes)]
	old.Kill()
	leader := nodes[servers.DLMLeader(f, nodes)]
	old.Restart()

	b := f.browser()
	rows := map[string][]string{
		"job/1": {"worker-1", "released", "exit 3"},
		"job/2": {"worker-2", "expired"},
		"job/3": {"worker-3", "forced", "by 127.0.0.1", fmt.Sprint("token ", forced.Token)},
		"job/4": {"worker-4", "expired"},
	}
	b.open("http://" + leader.Addr() + "/ui/#history")
	for key, texts := range rows {
		b.awaitRow("#history-table", key, texts[0], texts[1])
	}
	b.awaitRows("#losses-table", 3)
	b.checkLayout("incident")
	for _, addr := range []string{old.Addr(), f.serve("ui", "--backend", store).addr} {
		for key, texts := range rows {
			b.open("http://" + addr + "/ui/#key?key=" + key)
			b.awaitRow("#timeline-table", texts...)
			b.awaitRows("#timeline-table", 1)
		}
	}
	b.checkConsole()
}
