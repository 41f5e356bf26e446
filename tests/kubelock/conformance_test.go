package kubelock_test

import (
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/kubelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/patterntest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

const unit = time.Second

// harness gives a case a prefix of its own.
func (f *fixture) harness(tb testing.TB) *drivertest.Harness {
	opts := kubelock.Options{
		Namespace: f.ns.Name, Prefix: rig.Namespace(), LivenessWindow: drivertest.LivenessWindow(tb, unit),
		ClockSkew: time.Nanosecond, // there is one server
	}
	h := rig.Harness(tb, unit, func(n *rig.Network) (driver.Backend, error) {
		return kubelock.New(&http.Client{Transport: f.newClient(n)}, f.ns.URL(), &opts)
	})
	h.Kill = nil // nothing outlasts a client that stops calling
	// Both the time of a write and that of a response are rounded down to seconds.
	h.Overrun = max(2*time.Second+opts.ClockSkew, opts.LivenessWindow/4)
	h.Forget = func(tb testing.TB, _ string) {
		query := url.Values{"labelSelector": {"go-dlm.github.io/prefix=" + opts.Prefix}, "fieldSelector": {"metadata.name!=" + opts.Prefix + "-token-floor"}}
		if status, body, err := f.ns.Send(servers.KubeAdminToken, http.MethodDelete, f.ns.Leases()+"?"+query.Encode(), ""); status != http.StatusOK {
			tb.Fatalf("deleting the Leases: %s %v", body, err)
		}
	}
	return h
}

func conformance(f *fixture) {
	drivertest.Run(f.T, func(t *testing.T) *drivertest.Harness { return f.harness(t) })
}

func patterns(f *fixture) { patterntest.Run(f.T, patterntest.Over(f.harness)) }

func operations(f *fixture) {
	rig.Operations(f.T, longtest.Pick[uint64](1, 6), func(t *testing.T) *drivertest.Harness { return f.harness(t) })
}
