package daemon_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
)

func TestHostsWipedInTurnWaitForTheOldLeases(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 3)
	startHosts(hosts)
	hosts[0].cli("acquire", "--ttl=1h", "k").wait(0)
	hosts[0].kill().wipe()
	hosts[1].kill().wipe()
	for _, h := range hosts[:2] {
		h.start(peersFlag(hosts...)).stderr.Await(t, "no peer knows a leader")
	}
	hosts[2].kill().wipe().start(peersFlag(hosts...))
	creator := hosts[0]
	for _, h := range hosts {
		if h.ready(); h.peer < creator.peer {
			creator = h
		}
	}
	_, err := dial(t, nil, creator.addr).Acquire(t.Context(), driver.Request{Key: "k", Owner: "o", TTL: time.Minute, Limit: 1})
	daemontest.WantError(t, err, driver.ErrNotApplied, "grants are paused")
	creator.stderr.Await(t, "dlm cluster shorten-pause")
	creator.cli("cluster", "shorten-pause", "0s").wait(0)
	creator.cli("acquire", "--ttl=1h", "k").wait(0)
}
