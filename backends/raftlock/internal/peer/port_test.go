package peer

import (
	"context"
	"errors"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestDialTimeoutMatchesDeadlineExceeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for after, want := range map[time.Duration]bool{time.Second: false, time.Minute: true} {
			p := NewPort(Config{ID: "me", Timeout: time.Minute, Dial: func(context.Context, string) (net.Conn, error) {
				time.Sleep(after)
				return nil, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
			}})
			_, err := p.Dial(t.Context(), "peer", Hello{To: "other"})
			if !errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded) != want {
				t.Errorf("timeout after %v: %v, want a match with context.DeadlineExceeded to be %v", after, err, want)
			}
		}
	})
}
