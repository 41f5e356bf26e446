package daemon

import (
	"context"
	"os"
	"strings"
	"time"

	systemd "github.com/coreos/go-systemd/v22/daemon"

	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// startupGrace bounds the wait for readiness during `systemctl start`. A member of
	// a cluster may need nodes that are started after it, so it waits only for about
	// an election.
	startupGrace       = 30 * time.Second
	memberStartupGrace = 5 * time.Second

	startupProbeInterval = 100 * time.Millisecond
	statusProbeInterval  = 5 * time.Second
)

// serviceReporter tells a service manager how the node is doing, as in sd_notify(3).
type serviceReporter struct {
	probe   func(context.Context) error // nil if the node is ready
	send    func(state string)
	grace   time.Duration
	serving string // the status of a ready node
}

// run reports the start once the node is ready or the grace is over, and then each
// change of status. systemd would kill a node that waited for a quorum.
func (r serviceReporter) run(ctx context.Context) {
	var reported string
	for start, pause := time.Now(), startupProbeInterval; ctx.Err() == nil; _ = task.Sleep(ctx, pause) {
		status, err := r.serving, r.probe(ctx)
		if err != nil {
			status = "not ready: " + strings.Join(strings.Fields(err.Error()), " ") // a new line would begin another field
		}
		switch {
		case ctx.Err() != nil, status == reported:
		case reported != "":
			r.send("STATUS=" + status)
			reported = status
		case err == nil || time.Since(start) >= r.grace:
			r.send(systemd.SdNotifyReady + "\nSTATUS=" + status)
			reported, pause = status, statusProbeInterval
		}
	}
	r.send(systemd.SdNotifyStopping + "\nSTATUS=draining")
}

// reportToSystemd does nothing unless a unit of Type=notify has started the process.
// stop reports that the node is stopping.
func (d *daemon) reportToSystemd(ctx context.Context, probe func(context.Context) error) (stop func()) {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return func() {}
	}
	r := serviceReporter{probe: probe, grace: startupGrace, serving: "serving", send: func(state string) {
		if _, err := systemd.SdNotify(false, state); err != nil {
			d.api.Logger.Warn("cannot notify systemd", "error", err)
		}
	}}
	if len(d.raft.Peers) > 0 || d.raft.AwaitAdd {
		r.grace = memberStartupGrace
	} else if d.node != nil {
		r.serving = "serving as a single node: no peers are set"
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.run(ctx)
	}()
	return func() {
		cancel()
		<-done
	}
}
