package consullock

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// managedLock acquires the key "k" through a new manager.
func managedLock(t *testing.T, b *Backend, cfg *dlm.LockConfig, ttl time.Duration) *dlm.Lock {
	t.Helper()
	m, err := dlm.NewManager(b, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = m.Close(context.Background()) })
	l, err := m.TryLock(t.Context(), "k", ttl)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestTransactionLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, b := newFake(t)
		batch := make([]driver.Renewal, 200)
		for i := range batch {
			batch[i].Lease = hold(t, b, fmt.Sprint("k", i), "o", shortTTL)
		}
		b.Extend(t.Context(), batch)
		for _, r := range batch {
			if r.Err != nil {
				t.Fatalf("renewing %s: %v", r.Lease.Key, r.Err)
			}
		}
		if list, err := b.List(t.Context(), "", "", 0); err != nil || len(list) != len(batch) {
			t.Errorf("List = %d locks, %v; want %d", len(list), err, len(batch))
		}
	})
}

func TestWriteRateLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const body = "rate limit exceeded for operation that can only be performed by the leader, try again later"
		f, _ := newFake(t)
		var rejections atomic.Int64
		b := openOver(t, func(r *http.Request) (*http.Response, error) {
			if r.URL.Path == "/v1/txn" && rejections.Add(-1) >= 0 {
				return &http.Response{StatusCode: http.StatusServiceUnavailable, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body))}, nil
			}
			return f.serve(r)
		})
		hold(t, b, "other", "o", shortTTL) // creates the session
		rejections.Store(2)
		if _, err := ask(t, b, "k", "o", shortTTL); !errors.Is(err, driver.ErrNotApplied) || !is(err, ProblemBusy) {
			t.Fatalf("Acquire = %v, want ErrNotApplied and ProblemBusy", err)
		}
		l := managedLock(t, b, nil, shortTTL)
		rejections.Store(1)
		if err := l.Release(t.Context()); err != nil {
			t.Errorf("Release was not retried: %v", err)
		}
		nothingLeft(t, f, b, "k")
	})
}

func TestConnectionLimitIsNamed(t *testing.T) {
	t.Parallel()
	_, b := newFake(t)
	for _, cause := range []error{api.StatusError{Code: http.StatusTooManyRequests}, io.EOF, &net.OpError{Op: "read", Err: syscall.ECONNRESET}} {
		if err := b.classify(t.Context(), cause); !strings.Contains(err.Error(), "http_max_conns_per_client") {
			t.Errorf("%v does not name the limit", err)
		}
	}
}

func TestRenewalUnderLoad(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		l := managedLock(t, b, nil, shortTTL)
		stalled := make(chan struct{})
		defer close(stalled)
		for range 2 * maxCalls {
			f.next(&fault{what: "list dlm/slow/", hold: stalled})
			go func() { _, _ = b.Inspect(t.Context(), "slow") }()
		}
		time.Sleep(3 * shortTTL)
		if err := l.Err(); err != nil {
			t.Error(err)
		}
	})
}

func TestLockWithoutRenewalLastsItsTTL(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, b := newFake(t)
		start := time.Now()
		<-managedLock(t, b, &dlm.LockConfig{AutoRenew: dlm.Off}, longTTL).Done()
		if held := time.Since(start); held != longTTL-longTTL/100-time.Millisecond {
			t.Errorf("held for %v, want %v less the drift margin", held, longTTL)
		}
	})
}

func TestWaiterReportsUnreachableAgent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		hold(t, b, "k", "o", shortTTL)
		if _, err := ask(t, b, "k", "w", shortTTL); !errors.Is(err, driver.ErrHeld) {
			t.Fatal(err)
		}
		f.next(&fault{what: "list dlm/k/", err: &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}})
		if _, err := ask(t, b, "k", "w", shortTTL); !errors.As(err, new(*driver.UnreachableError)) || storeerr.HadNoEffect(err) {
			t.Errorf("Acquire = %v, want an UnreachableError with an unknown outcome", err)
		}
	})
}

func TestLongestTTL(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, b := newFake(t)
		const want = maxSession/100*99 - time.Millisecond
		if left := time.Until(managedLock(t, b, nil, dlm.MaxTTL).Deadline()); left != want {
			t.Errorf("the deadline is %v away, want %v", left, want)
		}
	})
}

// A longer session can have less time left than a newer, shorter one.
func TestMoveDoesNotShortenGrant(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const longer = shortTTL + 2*time.Second
		f, b := newFake(t)
		hold(t, b, "other", "o", longer)
		time.Sleep(longer/4 - time.Millisecond)
		lease, target := hold(t, b, "k", "o", shortTTL), f.tickets(t, "other")[0].session
		failure := &fault{what: "session/renew/" + target, err: io.ErrUnexpectedEOF}
		f.next(failure, failure)
		if err := extend(t, b, lease, longer); err == nil || f.tickets(t, "k")[0].session == target {
			t.Errorf("Extend = %v, want an error and no move to a session that ends sooner", err)
		}
	})
}
