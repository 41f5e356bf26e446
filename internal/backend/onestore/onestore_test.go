package onestore_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/backend/onestore"
)

// identify takes the first letter of an address as its store.
func identify(ctx context.Context, addr string) (byte, error) {
	switch addr {
	case "down":
		return 0, errors.New("connection refused")
	case "hung":
		<-ctx.Done()
		return 0, ctx.Err()
	}
	return addr[0], nil
}

func TestCheck(t *testing.T) {
	for _, c := range []struct {
		addrs           string
		roundTrip, took time.Duration
		want            string
	}{
		{addrs: "a1 a2 a3"},
		{addrs: "down a1 a2"},
		{addrs: "a1 a2 b1", want: "a1 and b1 do not share"},
		{addrs: "down a1 b1", want: "a1 and b1 do not share"},
		{addrs: "a1 hung b1", took: time.Second, want: "a1 and b1 do not share"},
		{addrs: "a1 hung", roundTrip: 500 * time.Millisecond, took: 3 * time.Second},
		{addrs: "a1 hung", roundTrip: time.Minute, took: 5 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			err := onestore.Check(t.Context(), strings.Fields(c.addrs), c.roundTrip, identify)
			if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) || time.Since(start) != c.took {
				t.Errorf("%s: %v after %v, want %q after %v", c.addrs, err, time.Since(start), c.want, c.took)
			}
		})
	}
}
