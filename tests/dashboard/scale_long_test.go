//go:build long

package dashboard_test

import (
	"fmt"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// TestFirstPageOfTenThousandLocks logs the time from navigation to the first rows.
func TestFirstPageOfTenThousandLocks(t *testing.T) {
	b := newFixture(t).browser()
	redis, node := "redis://"+servers.StartRedis(t, nil).Addr(), b.serveRaft()
	for store, s := range map[string]site{redis: b.serve("ui", "--backend", redis), "dlm://" + node.addr + "?timeout=30s": node} {
		b.fill(b.backend(store), 10_000)
		for _, state := range []string{"first visitor", "second visitor"} {
			b.open("about:blank")
			b.open(s.url)
			b.await("#view", "Page 1 of 200")
			t.Logf("%s, %s: %s ms", store, state, b.eval("Math.round(performance.now())"))
		}
		b.Must(s.Process.Kill())
	}
}

func (f fixture) fill(backend driver.Backend, locks int) {
	group, ctx := errgroup.WithContext(f.Ctx())
	group.SetLimit(200)
	for i := range locks {
		group.Go(func() error {
			_, err := backend.Acquire(ctx, driver.Request{Key: fmt.Sprint("order/", i), Owner: fmt.Sprint("worker/", i), TTL: time.Hour, Limit: 1})
			return err
		})
	}
	f.Must(group.Wait())
}
