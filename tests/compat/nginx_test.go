//go:build compat

package compat_test

import (
	"fmt"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// A released daemon's events stay in the proxy's buffer, so the waiters poll.
func TestReleasedDaemonBehindNginx(t *testing.T) {
	forEachDaemonRelease(t, func(t *testing.T, old string) {
		node := servers.StartDLMCluster(t, 1, servers.DLMConfig{Program: old, Args: []string{servers.DLMSlowCommits}})[0]
		proxy := servers.StartNginx(t, fmt.Sprintf("server { listen LISTEN; location /dlm/ { proxy_pass http://%s/; } }", node.Addr()))
		direct, proxied := command{old, "dlm://" + node.Addr() + "?timeout=30s"}, command{newBinary, "dlm://" + proxy.Addr() + "/dlm?timeout=30s"}
		alternate(t, direct, proxied, 0)
	})
}
