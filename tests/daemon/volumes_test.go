package daemon_test

import (
	"os"
	"path/filepath"
	"testing"
)

// The same snapshot is put back twice, each time after a further grant.
func TestTokensRiseAfterAllVolumesArePutBack(t *testing.T) {
	t.Parallel()
	hosts, snapshots := newHosts(t, 3), t.TempDir()
	startHosts(hosts)
	kept := hosts[0].cli("acquire", "--ttl=1h", "kept").wait(0)
	for _, h := range hosts {
		h.kill()
		must(t, os.CopyFS(filepath.Join(snapshots, h.name), os.DirFS(h.dir)))
	}
	startHosts(hosts)
	last := nextToken(t, hosts[0].node)
	for range 2 {
		for _, h := range hosts {
			h.kill().wipe()
			must(t, os.CopyFS(h.dir, os.DirFS(filepath.Join(snapshots, h.name))))
		}
		startHosts(hosts)
		token := nextToken(t, hosts[0].node)
		if token <= last {
			t.Errorf("token %d follows %d", token, last)
		}
		last = token
	}
	hosts[0].cli("release", kept).wait(0)
}
