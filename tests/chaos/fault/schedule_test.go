//go:build linux

package fault

import (
	"slices"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/chaos/deploy"
	"github.com/go-dlm/dlm/tests/chaos/neighbor"
)

func planMixed(t *testing.T, store deploy.Store, seed uint64) []Step {
	t.Helper()
	steps, err := Plan(store, Mixed, seed, 12*time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	return steps
}

func TestSeedFixesTheSchedule(t *testing.T) {
	stores := deploy.Stores()
	for i, store := range stores {
		steps := planMixed(t, store, 1)
		if !slices.Equal(steps, planMixed(t, store, 1)) || slices.Equal(steps, planMixed(t, store, 2)) {
			t.Errorf("%s: the seed does not determine the schedule", store.Name)
		}
		if store.Peer && !slices.Equal(steps, planMixed(t, stores[i-1], 1)) {
			t.Errorf("%s and %s have different schedules", store.Name, stores[i-1].Name)
		}
	}
}

func TestTwelveMinutesCoverEveryFault(t *testing.T) {
	for _, store := range deploy.Stores() {
		for seed := range uint64(50) {
			longest := make(map[string]time.Duration)
			for _, step := range planMixed(t, store, seed) {
				longest[step.Name] = max(longest[step.Name], step.Length)
			}
			for _, k := range kinds {
				want := store.Has(k.needs) && k.name != OneDown && !slices.Contains(store.Unsafe, k.name)
				length, planned := longest[k.name]
				if planned != want || planned && k.long != nil && length <= deploy.TTL {
					t.Fatalf("%s, seed %d: %s lasts %v; expected in the schedule: %t", store.Name, seed, k.name, length, want)
				}
			}
		}
	}
}

func TestSlowFaultsReachTheBystandersRenewals(t *testing.T) {
	for _, store := range deploy.Stores() {
		for _, step := range planMixed(t, store, 1) {
			switch {
			case !step.slow() || step.Round > 0:
			case step.Name == stall && step.Length != neighbor.TTL/4:
				t.Errorf("%s: the stall lasts %v", store.Name, step.Length)
			case step.Name != stall && bystanderLead+step.Length < neighbor.TTL:
				t.Errorf("%s: %s ends after %v, before the bystanders' deadlines", store.Name, step.Name, step.Length)
			}
		}
	}
}

func TestUnsafeFaultsRunByName(t *testing.T) {
	for _, store := range deploy.Stores() {
		for _, name := range store.Unsafe {
			if steps, err := Plan(store, name, 1, time.Minute); err != nil || steps[0].Name != name {
				t.Errorf("Plan(%s, %s) = %v, %v", store.Name, name, steps, err)
			}
		}
	}
}
