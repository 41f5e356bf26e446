//go:build long

package servers_test

import (
	"net/http"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

func TestConsulCluster(t *testing.T) {
	t.Parallel()
	for _, fault := range []func(*servers.Consul){(*servers.Consul).Kill, (*servers.Consul).Pause} {
		// A new cluster each time: autopilot may have removed the failed server.
		list := servers.StartConsulCluster(t, 3, nil)
		list[0].Ask(http.MethodPut, "/v1/kv/k", "v")
		leader := servers.ConsulLeader(t, list)
		fault(leader)
		next := servers.ConsulLeader(t, list)
		if next == leader {
			t.Fatal("the leader goes on leading")
		}
		if got := next.Ask(http.MethodGet, "/v1/kv/k?raw&consistent", ""); got != "v" {
			t.Errorf("the new leader has the value %q", got)
		}
		leader.Resume()
		if leader.Pid() != 0 && gone(leader.Pid()) {
			leader.Restart()
		}
		leader.WaitReady()
	}
}
