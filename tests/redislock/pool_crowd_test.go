package redislock_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/tests/servers"
)

// 100 callers have 100 items within 2s, whether or not they share managers.
func TestPoolCrowdOnDistantRedis(t *testing.T) {
	for _, n := range []int{1, 10, 100} {
		t.Run("managers="+strconv.Itoa(n), func(t *testing.T) { testPoolCrowd(t, n) })
	}
}

func testPoolCrowd(t *testing.T, managerCount int) {
	proxy := servers.StartProxy(t, servers.StartRedis(t, nil).Addr())
	proxy.Delay(servers.Down, 10*time.Millisecond)
	var items []string
	var managers []*dlm.Manager
	for range managerCount {
		m, err := dlmurl.Open(t.Context(), "redis://"+proxy.Addr(), nil)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = m.Close(context.Background()) })
		managers = append(managers, m)
	}
	for i := range 100 {
		items = append(items, strconv.Itoa(i))
	}
	began := time.Now()
	var callers sync.WaitGroup
	for i := range items {
		m := managers[i%len(managers)]
		callers.Go(func() {
			if _, _, err := dlm.AcquireAny(t.Context(), m, "pool", items, time.Minute, &dlm.AcquireOptions{MaxWait: time.Minute}); err != nil {
				t.Error(err)
			}
		})
	}
	callers.Wait()
	took := time.Since(began)
	t.Logf("100 callers had their items after %v, on %d connections", took, proxy.Conns())
	if took > 2*time.Second {
		t.Error("want at most 2s")
	}
}
