package peers

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/go-dlm/dlm/internal/verify"
)

type failingClient struct {
	verify.Client
	err error
}

func (c failingClient) Acquire(context.Context, verify.Request) (verify.Lock, error) {
	return nil, c.err
}

func TestProbesAreRetriedAsDLMRetriesThem(t *testing.T) {
	const deadline = 5 * time.Second
	for err, want := range map[error]time.Duration{
		rpctypes.ErrNoLeader:   deadline,
		rpctypes.ErrAuthFailed: 0,
		fmt.Errorf("node #1: %w", errors.New("WRONGPASS invalid username-password pair or user is disabled.")): 0,
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), deadline)
			defer cancel()
			start := time.Now()
			_, got := probeRetrier{failingClient{err: err}}.Acquire(ctx, verify.Request{Kind: verify.KindProbe})
			if took := time.Since(start); !errors.Is(got, err) || took != want {
				t.Errorf("%v: got %v after %v, want it after %v", err, got, took, want)
			}
		})
	}
}
