package runner

import (
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
)

func TestMessagesNameTheReasonOfARefusal(t *testing.T) {
	const reason = "2 of 3 nodes are in quarantine"
	r := &request{env: &Env{ConnectTimeout: connect.Timeout{Limit: time.Second}}, want: new(Lock), key: "k", name: "k", trace: new(acquireTrace)}
	if err := r.explainTake(t.Context(), &dlm.LockConflictError{Key: "k", Reason: reason}); !strings.Contains(err.Error(), "k is not available: "+reason) {
		t.Errorf("got %v", err)
	}
	if got, want := (waitState{position: 1, reason: reason}).describe(time.Second), "1s, position 1; "+reason; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
