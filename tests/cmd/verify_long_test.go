//go:build long

package cmd_test

import (
	"strings"
	"testing"

	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestVerifyOnEveryStore(t *testing.T) {
	stores := map[string]store{
		"redis-sentinel": sentinelStore(servers.StartSentinel(t, nil), "?replicas=1"),
		"redis-cluster":  clusterStore(servers.StartCluster(t, 3, 0)),
	}
	nodes := servers.StartDLMCluster(t, 3, servers.DLMConfig{Program: binary})
	stores["raft"] = store{url: "dlm://" + strings.Join(servers.DLMAddrs(nodes), ",")}
	for name, url := range rig.StartStores(t) {
		stores[name] = store{url: url}
	}
	for name, s := range stores {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testVerify(t, s, "")
			if locks := s.run(t, 0, "ls", "--json"); locks != "[]\n" {
				t.Errorf("locks remain: %s", locks)
			}
		})
	}
}
