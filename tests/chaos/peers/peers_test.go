//go:build long

package peers

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/tests/servers"
)

// A mistake in an adapter would be reported as a fault of its library.
func TestAdapters(t *testing.T) {
	redis, etcd := servers.StartRedis(t, nil).Addr(), servers.StartEtcd(t, nil).Addr()
	for scheme, addr := range map[string]string{"redsync": redis, "rueidislock": redis, "etcdmutex": etcd} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			req := verify.Request{Key: scheme, Kind: verify.KindLock, TTL: 10 * time.Second, NoWait: true}
			client, err := Open(t.Context(), verify.Target{URL: scheme + "://" + addr, TTL: req.TTL})
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close(t.Context())
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			lock, err := client.Acquire(ctx, verify.Request{Key: req.Key, Kind: verify.KindProbe, TTL: req.TTL})
			cancel()
			if err != nil {
				t.Fatal(err)
			}
			select {
			case <-lock.Context().Done():
				t.Fatal("the lock ended with its context or was not renewed")
			case <-time.After(req.TTL + time.Second):
			}
			servers.Until(t, "a second acquisition is refused", func() bool {
				_, err := client.Acquire(t.Context(), req)
				if err == nil {
					t.Fatal("acquired a held lock")
				}
				return errors.Is(err, dlm.ErrHeld)
			})
			before, errBefore := client.InUse(t.Context(), req.Key)
			errRelease := lock.Release(t.Context())
			after, errAfter := client.InUse(t.Context(), req.Key)
			if err := errors.Join(errBefore, errRelease, errAfter); err != nil || !before || after {
				t.Errorf("in use before the release: %v, after it: %v, error: %v", before, after, err)
			}
		})
	}
}
