//go:build linux

package fault

import (
	"time"

	"github.com/go-dlm/dlm/tests/chaos/deploy"
	"github.com/go-dlm/dlm/tests/servers"
)

const clockStep = 3 * deploy.TTL

func (in *injection) stepClockForward() func()     { return in.stepClocks(clockStep, in.leader()) }
func (in *injection) stepAllClocksForward() func() { return in.stepClocks(clockStep, in.Nodes...) }

func (in *injection) stepClockBack() func() {
	if in.Store.Has(deploy.ReplicatedExpiry) {
		return in.stepClocks(-clockStep, in.Nodes...)
	}
	return in.stepClocks(-clockStep, in.leader())
}

// stepClocks is permanent: undoing a step would be a step in the other direction.
func (in *injection) stepClocks(by time.Duration, nodes ...deploy.Node) func() {
	for _, n := range nodes {
		in.Clock(n).Step(by)
	}
	return func() {
		for _, n := range nodes {
			servers.Until(in.Env, n.Addr()+" reads its new clock", in.Clock(n).Observed)
		}
	}
}
