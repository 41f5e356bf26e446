package faulttable

import (
	"cmp"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/rig"
)

// modeState is a state in which holders must keep their locks.
type modeState struct {
	name  string
	start func(t *testing.T, store string) *modeFault
}

// modeFault is a running store, and the way to bring it into a modeState.
type modeFault struct {
	open opener
	// beforeLocks and end may be nil. end may be called twice.
	beforeLocks, begin, end func()
	// outage is how long the store serves nothing. begin may set it.
	outage time.Duration
	// refuses means that a waiter may give up. The hand-over then follows the state.
	refuses bool
	// notApplicable is the reason for a row that has nothing else.
	notApplicable string
}

// clockStep is longer than every lease.
const clockStep = slowTTL + 5*time.Second

func modeStates() (list []modeState) {
	for _, s := range slowStates {
		list = append(list, modeState{s.name, s.startForModes})
	}
	return append(list,
		modeState{"failover", startFailover},
		modeState{"clock-forward", stepClock(0, clockStep)},
		modeState{"clock-back", stepClock(0, -clockStep)},
		modeState{"clock-corrected", stepClock(-clockStep, clockStep)},
	)
}

// A flooded store must have the capacity for the renewals alone. Kubernetes and MySQL send
// a whole record for each key, which is over 1 Mbit/s. SQLite has no network to limit.
const modeFloodScale = 10

var modeFloodScales = map[string]int{"kubernetes": 50, "mysql": 50, "mariadb": 50, "sqlite": 1}

func (s *slowState) startForModes(t *testing.T, store string) *modeFault {
	r := slowStores[store](t)(t)
	if reason := r.notApplicable[s]; reason != "" {
		return &modeFault{notApplicable: reason}
	}
	r.floodScale = cmp.Or(modeFloodScales[store], modeFloodScale)
	begin := s.prepare(t, r)
	return &modeFault{open: r.open, begin: begin, end: r.restore, outage: s.outage, refuses: s.refuses}
}

// stepClock steps the servers' clocks once before the locks are granted, and once while they are held.
// The rivals wait meanwhile. One that is idle between two opposite steps cannot see them.
func stepClock(before, during time.Duration) func(*testing.T, string) *modeFault {
	return func(t *testing.T, store string) *modeFault {
		d := deploymentOf(t, store)
		if d.single == nil {
			return &modeFault{notApplicable: d.reason}
		}
		wall := rig.NewSteppedClock(t)
		return &modeFault{
			open:        d.single(wall),
			beforeLocks: func() { wall.Step(before) },
			begin:       func() { wall.Step(during) },
		}
	}
}

func startFailover(t *testing.T, store string) *modeFault {
	d := deploymentOf(t, store)
	if d.replicated == nil {
		return &modeFault{notApplicable: d.reason}
	}
	open, failOver := d.replicated(t)
	f := &modeFault{open: open, refuses: true}
	f.begin = func() {
		start := time.Now()
		failOver()
		f.outage = time.Since(start)
		t.Logf("the failover took %v", f.outage)
	}
	return f
}

func deploymentOf(t *testing.T, store string) deployment {
	if strings.HasSuffix(store, "-own-client") {
		return deployment{reason: "the client differs from that of a URL only in its timeouts and handshake"}
	}
	d := deployments[store]
	if d.reason == "" && (d.single == nil || d.replicated == nil) {
		t.Fatalf("%s needs both deployments, or a reason", store)
	}
	return d
}
