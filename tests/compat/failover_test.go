//go:build compat

package compat_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// With failover=safe, a release and the current version exclude each other, and share the
// pause of a new primary.
func TestSafeFailoverBesideRelease(t *testing.T) {
	releases := slices.DeleteFunc(slices.Clone(oldBinaries), func(old string) bool {
		return strings.HasSuffix(old, "5bd436e") || strings.HasSuffix(old, "064949a") // they lack the setting
	})
	forEachRelease(t, releases, func(t *testing.T, old string) {
		for name, binaries := range map[string][2]string{"the release": {old, newBinary}, "the current version": {newBinary, old}} {
			t.Run("first used by "+name, func(t *testing.T) {
				t.Parallel()
				nodes := []*servers.Redis{servers.StartRedis(t, nil)}
				nodes = append(nodes, servers.StartMasters(t, 2, &servers.RedisConfig{ReplicaOf: nodes[0]})...)
				last := shareSafePrimary(t, nodes[0], binaries, 0)

				nodes[1].MustDo("REPLICAOF", "NO", "ONE")
				for _, node := range []*servers.Redis{nodes[0], nodes[2]} {
					node.MustDo("REPLICAOF", "127.0.0.1", strconv.Itoa(nodes[1].Port()))
				}
				shareSafePrimary(t, nodes[1], binaries, last)
			})
		}
	})
}

// shareSafePrimary expects both commands to pause on a new primary with two replicas, and then
// lets them alternate. It returns the last token.
func shareSafePrimary(t *testing.T, primary *servers.Redis, binaries [2]string, last int64) int64 {
	servers.Until(t, "both replicas acknowledge writes", func() bool {
		primary.MustDo("PUBLISH", "test", "")
		info, _ := primary.MustDo("INFO", "replication").(string)
		return strings.Count(info, "state=online") == 2 && !strings.Contains(info, ",offset=0,")
	})
	url := "redis://" + primary.Addr() + "?failover=safe&max_ttl=1h&replica_timeout=3s"
	a, b := command{binaries[0], url}, command{binaries[1], url}
	for _, c := range []command{a, b} {
		c.run(t, exitUnavailable, "for another", "run", "--connect-timeout", "2s", "--no-wait", key, "--", "true")
	}
	// Neither may begin another pause.
	primary.MustDo("HSET", "dlm:{%}:p", "since", "0")
	return alternate(t, a, b, last)
}
