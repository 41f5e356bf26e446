package timeouts_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
)

// The quick tests of the command pad these limits, so they would not notice a change.
func TestShippedLimits(t *testing.T) {
	if got := timeouts.Withdraw + timeouts.Leave; got >= time.Second {
		t.Errorf("a waiter may take %v to exit after a signal, want under 1s", got)
	}
	if got := timeouts.ShortNotice; got != 250*time.Millisecond {
		t.Errorf("a command may run for %v after its lock was taken, want 250ms", got)
	}
	if got := timeouts.Settle; got != time.Second {
		t.Errorf("leftover processes get %v, want 1s", got)
	}
}
