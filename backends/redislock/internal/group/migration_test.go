package group_test

import (
	"strings"
	"testing"
)

// A client has seen the end of A's pause. The ages of connections are unknown, so only the
// former marker can spare A another one.
func TestPauseAfterMigration(t *testing.T) {
	for name, tt := range map[string]struct {
		history string
		granted bool
	}{
		"the term lasts":               {"migrate A", true},
		"a replica reconnects":         {"migrate A; follow B A", true},
		"a replica has reconnected":    {"follow B A; migrate A", true},
		"a replica is synchronizing":   {"migrate A; stall B A", true},
		"a replica is added":           {"migrate A; follow D A", true},
		"both replicas reconnect":      {"migrate A; follow B A; follow C A", false},
		"the other replica is cut off": {"migrate A; follow B A; cut C", false},
		"only a new server follows":    {"migrate A; promote B; follow C B; follow D A", false},
		"the primary was demoted":      {"migrate A; promote B; follow A B; promote A; follow B A", false},
	} {
		t.Run(name, func(t *testing.T) {
			r := play(identifying{}, setup{started: 3, total: 4, replicas: 1, amnesia: -1, agesDenied: true, migrates: true}, nil)
			r.protocol.check(r, r.server("A"))
			for text := range strings.SplitSeq(tt.history, ";") {
				r.apply(strings.Fields(text))
			}
			if granted := r.apply(step{"acquire", "A"}); granted != tt.granted {
				t.Errorf("granted: %t, want %t", granted, tt.granted)
			}
		})
	}
}

func TestModelHasOneHolderWhenMarkersMigrate(t *testing.T) {
	for name, s := range promised {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s.migrates = true
			for _, s.idleClient = range []bool{false, true} {
				if failure := explore(identifying{}, s, *runs/2, twoHolders); failure != "" {
					t.Errorf("idle client: %t: %s", s.idleClient, failure)
				}
			}
		})
	}
}
