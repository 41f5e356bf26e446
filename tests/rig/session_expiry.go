package rig

import (
	"regexp"
	"testing"
)

var killsClient = regexp.MustCompile(`Dead(Waiter|Come)|Dies|Expired|FullTTL|Stolen|JumpTheQueue|ShorterReader|RecordIsGone`)

// AwaitsSessionExpiry reports whether a conformance case waits for a
// dead client's session to expire. Only such a case should get short sessions,
// which may not survive a busy machine.
func AwaitsSessionExpiry(tb testing.TB) bool { return killsClient.MatchString(tb.Name()) }
