package dlm_test

import (
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/sharing"
	"github.com/go-dlm/dlm/memlock"
)

const poolRoundTrip = 10 * time.Millisecond

// distantPool returns a client whose requests take poolRoundTrip, and 100 items.
func distantPool(t *testing.T) (c *client, items []string) {
	t.Helper()
	c = open(t, memlock.NewStore(), nil)
	c.Inject(drivertest.Fault{Kind: drivertest.Delay, Delay: poolRoundTrip})
	for i := range 100 {
		items = append(items, strconv.Itoa(i))
	}
	return c, items
}

// renamed reports another store's name, which decides how a pool is read.
type renamed struct {
	*dlm.Manager
	name string
}

func (m renamed) Properties() driver.Properties {
	props := m.Manager.Properties()
	props.Name = m.name
	return props
}

func TestPoolServesACrowdAtOnce(t *testing.T) {
	t.Parallel()
	// A manager runs only two listings at a time.
	for store, limit := range map[string]time.Duration{"redis": time.Second, "postgres": 2 * time.Second} {
		bubble(t, func(t *testing.T) {
			c, items := distantPool(t)
			began := time.Now()
			var callers sync.WaitGroup
			for range items {
				callers.Go(func() {
					if _, _, err := dlm.AcquireAny(t.Context(), renamed{c.Manager, store}, "p", items, itemTTL, nil); err != nil {
						t.Error(err)
					}
				})
			}
			callers.Wait()
			took := time.Since(began)
			t.Logf("%s: %v, %d requests", store, took, c.AllCalls())
			if took >= limit {
				t.Errorf("want less than %v", limit)
			}
			if n := c.Calls(drivertest.OpInspect); store == "postgres" && n > 2*len(items) {
				t.Errorf("%d single reads, want only those of the queue and of a last item", n)
			}
		})
	}
}

func TestPoolLoneCallerGetsTheFirstFreeItem(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c, items := distantPool(t)
		taken := 0
		for batches, first := range []int{3, 19, 83, 90} {
			for _, item := range items[taken:first] {
				c.lock(t, "p/"+item, itemTTL)
			}
			taken = first + 1
			began := time.Now()
			item, _, err := dlm.AcquireAny(t.Context(), c, "p", items, itemTTL, nil)
			want := time.Duration(3+batches) * poolRoundTrip
			if took := time.Since(began); err != nil || item != items[first] || took != want {
				t.Errorf("got %q, %v after %v; want %d after %v", item, err, took, first, want)
			}
		}
	})
}

// A queue that lags behind the releases serves a caller in two round trips, without tickets for the items.
func TestPoolBacklog(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c, items := distantPool(t)
		front, err := c.Acquire(t.Context(), sharing.QueueKey("p", items), itemTTL, &dlm.AcquireOptions{Label: sharing.QueueRole(100)})
		if err != nil {
			t.Fatal(err)
		}
		served := make([]time.Time, 5)
		var callers sync.WaitGroup
		for i := range served {
			callers.Go(func() {
				if _, _, err := dlm.AcquireAny(t.Context(), c, "p", items, itemTTL, nil); err != nil {
					t.Error(err)
				}
				served[i] = time.Now()
			})
			time.Sleep(5 * poolRoundTrip)
		}
		releaseItems(t, front)
		began := time.Now()
		callers.Wait()
		for i, at := range served {
			if want := time.Duration(i+1) * 2 * poolRoundTrip; at.Sub(began) != want {
				t.Errorf("caller %d was served after %v, want %v", i, at.Sub(began), want)
			}
		}
		if n := c.Calls(drivertest.OpWithdraw); n != 0 {
			t.Errorf("%d tickets were withdrawn", n)
		}
	})
}
