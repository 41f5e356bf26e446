package policy_test

import (
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/policy"
)

func TestCheckPrefix(t *testing.T) {
	prefixes := []string{"billing/", "jobs:"}
	for key, allowed := range map[string]bool{
		"billing/": true, "billing/1": true, "jobs:1": true,
		"billing": false, "Billing/1": false, "other/billing/1": false, "x-jobs:": false, " jobs:1": false,
	} {
		if err := policy.CheckPrefix(key, prefixes, "prefixes"); (err == nil) != allowed {
			t.Errorf("%q: got %v, want allowed=%v", key, err, allowed)
		}
	}
	if policy.CheckPrefix("k", nil, "prefixes") == nil {
		t.Error("an empty list allows a key")
	}
}

func TestBoundsAreInclusive(t *testing.T) {
	for ttl, allowed := range map[time.Duration]bool{time.Second - 1: false, time.Second: true, time.Minute: true, time.Minute + 1: false} {
		if err := policy.CheckTTL(ttl, time.Second, time.Minute, "ttl"); (err == nil) != allowed {
			t.Errorf("TTL %v: got %v, want allowed=%v", ttl, err, allowed)
		}
	}
	for key, allowed := range map[string]bool{"": false, "k": true, strings.Repeat("k", 4): true, strings.Repeat("k", 5): false, "\xff": false} {
		if err := policy.CheckKey(key, 4, "key"); (err == nil) != allowed {
			t.Errorf("key %q: got %v, want allowed=%v", key, err, allowed)
		}
	}
	if policy.Exhausted(2, 1) || !policy.Exhausted(2, 2) || policy.Exhausted(policy.Unlimited, 1<<30) {
		t.Error("a quota of n must allow exactly n uses")
	}
}
