package drivertest

import (
	"errors"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/internal/testskip"
)

// Harness gives one case access to a store that nothing else uses.
type Harness struct {
	// Open returns a new, independent client of the store, which the suite closes. It is
	// required, and may call t.Fatal. Use [LivenessWindow] to keep the cases about dead
	// waiters short.
	Open func(t testing.TB) driver.Backend

	// Unit is the TTL of the grants that cases wait to expire. It should be long enough
	// for several calls to the store. If a grant may have expired during a check that
	// needs it, [Run] repeats the case. The default is 200ms, and the minimum is the
	// backend's MinTTL.
	Unit time.Duration

	// Overrun is how long a grant or ticket may outlast its time, for example because the
	// store's clock has a low resolution. Nothing may end early. The default is none.
	Overrun time.Duration

	// Kill simulates a crash of the client's process: it stops the client without
	// releasing or withdrawing anything. It is required if the backend sets
	// SessionLeases or has no LivenessWindow.
	Kill func(t testing.TB, b driver.Backend)

	// Forget deletes the store's record of a free key, to check that tokens still rise.
	// It is optional.
	Forget func(t testing.TB, key string)

	// Freeze makes the store stop responding until thaw is called, to check that calls
	// end with their contexts. It is optional.
	Freeze func(t testing.TB) (thaw func())

	// Together returns n keys that a [driver.MultiAcquirer] can grant in one step. Leave
	// it nil if any keys will do.
	Together func(n int) []string

	// virtual reports that the case runs in a synctest bubble.
	virtual bool
	// newManager takes the place of dlm.NewManager in tests of the suite.
	newManager func(driver.Backend, *dlm.LockConfig) (manager, error)
}

func (h *Harness) unit() time.Duration {
	if h.Unit == 0 {
		return 200 * time.Millisecond
	}
	return h.Unit
}

// Case is one property that every backend must have.
type Case struct {
	// Name names the subtest: "Backend/…" if the case calls the backend itself,
	// "Manager/…" if it does so through a [dlm.Manager].
	Name string
	// Guarantee names the guarantees that the case checks.
	Guarantee string
	// Why describes what goes wrong if the case fails.
	Why string

	run func(*env)
}

// Cases returns all cases, including those that only [RunManager] runs.
func Cases() []Case {
	var all []Case
	for _, group := range [][]Case{
		exclusionCases, tokenCases, expiryCases, ownershipCases, repetitionCases, extendCases,
		queueCases, livenessCases, withdrawCases, sharedCases, permitCases, deadlockCases, keyCases,
		downgradeCases, togetherCases, resizeCases,
		notifyCases, inspectCases, forceCases, checkCases, lifeCases,
		managerInputCases, managerLossCases, managerFaultCases, managerWaitCases, managerCloseCases,
		managerDowngradeCases, managerTogetherCases, managerResizeCases,
		managerStormCases,
	} {
		all = append(all, group...)
	}
	return all
}

// saturates reports whether the case calls the store as fast as it can.
func (c Case) saturates() bool {
	switch path.Base(c.Name) {
	case "Storm", "AllStorm", "DowngradeStorm", "ResizeStorm", "OneHolder", "EveryCircleIsResolved", "ManyGiveUpAtOnce":
		return true
	}
	return false
}

// managerOnly reports whether the case tests only the Manager. The backend behavior
// that such a case relies on has a "Backend/" case of its own.
func (c Case) managerOnly() bool {
	switch name, ok := strings.CutPrefix(c.Name, "Manager/"); name {
	case "RenewalKeepsTheLock", "LossComesAtTheDeadline", "StolenLockIsLost",
		"CancelRacesRelease", "ManyGiveUpAtOnce", "DeadlockIsTold":
		return false // these depend on how the store and the Manager work together
	default:
		return ok
	}
}

// backendCases returns the cases that Run and RunSynctest run.
func backendCases() []Case {
	if longtest.Enabled {
		return Cases()
	}
	return slices.DeleteFunc(Cases(), Case.managerOnly)
}

// Run tests a backend in real time. Each case is a subtest with its own harness. The
// cases check order and state, not speed.
//
// If calls are so slow that a lease may have expired during a check, the case is repeated
// in a subtest, with a new harness. After three such runs it logs "not checked" and
// passes. A case that fails is never repeated.
//
// Run leaves out the cases that test only the [dlm.Manager]; see [RunManager]. The
// build tag "long" adds them, and makes the load tests longer.
//
// The load tests run first, one at a time. The other cases run in parallel and
// mostly wait, so -parallel 8 speeds them up even on a small machine.
func Run(t *testing.T, open func(t *testing.T) *Harness) {
	for _, c := range backendCases() {
		t.Run(c.Name, func(t *testing.T) {
			if !c.saturates() {
				t.Parallel()
			}
			c.repeatUntilChecked(t, maxRuns, func(t *testing.T) string { return c.test(t, open(t)) })
		})
	}
}

// RunSynctest runs the same cases as [Run], each in a [testing/synctest] bubble. The
// backend must not use the network or files.
//
// If the backend's calls take no virtual time, the cases also check timing exactly:
// a lease ends when its TTL does, and a release notifies the next waiter at once.
func RunSynctest(t *testing.T, open func(t *testing.T) *Harness) {
	runInBubbles(t, backendCases(), open)
}

// RunManager runs the cases that test only the [dlm.Manager], in the same way as
// [RunSynctest]. A backend does not need to run them.
func RunManager(t *testing.T, open func(t *testing.T) *Harness) {
	runInBubbles(t, slices.DeleteFunc(Cases(), func(c Case) bool { return !c.managerOnly() }), open)
}

func runInBubbles(t *testing.T, cases []Case, open func(t *testing.T) *Harness) {
	for _, c := range cases {
		t.Run(c.Name, func(t *testing.T) {
			t.Parallel()
			c.repeatUntilChecked(t, maxRuns, func(t *testing.T) (unchecked string) {
				synctest.Test(t, func(t *testing.T) {
					h := open(t)
					h.virtual = true
					unchecked = c.test(t, h)
				})
				return unchecked
			})
		})
	}
}

// repeatUntilChecked calls test until it fails or makes all its checks, at most runs times.
func (c Case) repeatUntilChecked(t *testing.T, runs int, test func(*testing.T) (unchecked string)) {
	unchecked := test(t)
	if unchecked == "" || t.Failed() {
		return
	}
	if runs == 1 {
		testskip.NotChecked(t, unchecked)
		return
	}
	t.Logf("repeating the case: %s", unchecked)
	// Harnesses and LivenessWindow recognize a case by the end of its test's name.
	t.Run("repeat/"+c.Name, func(t *testing.T) { c.repeatUntilChecked(t, runs-1, test) })
}

// test runs the case once and reports a failure. If it could not make a check, it returns why.
func (c Case) test(t *testing.T, h *Harness) (unchecked string) {
	t.Helper()
	e := newEnv(t, h)
	if err := c.check(e); err != nil {
		t.Errorf("%v\n\nThis case checks %s.\nWhy it matters: %s.", err, c.Guarantee, c.Why)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.unchecked
}

// check runs the case and returns what went wrong.
func (c Case) check(e *env) error {
	err := e.protect(func() { c.run(e) })
	return errors.Join(err, e.finish())
}
