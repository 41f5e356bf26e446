package oteldlm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.opentelemetry.io/otel/attribute"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/memlock"
)

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// quietStore hides notifications, and fails the first renewal of the key "flaky".
type quietStore struct {
	driver.Backend
	driver.Forcer
	driver.Downgrader
	driver.MultiAcquirer
	failed bool
}

func (s *quietStore) Extend(ctx context.Context, batch []driver.Renewal) {
	if batch[0].Lease.Key == "flaky" && !s.failed {
		s.failed, batch[0].Err = true, errors.New("connection reset")
		return
	}
	s.Backend.Extend(ctx, batch)
}

// slowObserver delays the acquisition event of the key "late" until the lock is lost.
type slowObserver struct{}

func (slowObserver) Observe(e dlm.Event) {
	if e.Kind == dlm.EventAcquired && e.Key == "late" {
		time.Sleep(time.Minute)
	}
}

func describe(span sdktrace.ReadOnlySpan) string {
	attrs := attribute.NewSet(span.Attributes()...)
	key, _ := attrs.Value("dlm.key")
	words := []string{span.Name(), key.AsString(), fmt.Sprint(span.EndTime().Sub(span.StartTime()), span.Status().Code)}
	if result, ok := attrs.Value("dlm.result"); ok {
		words = append(words, result.AsString())
	}
	for _, e := range span.Events() {
		words = append(words, e.Name+":"+e.Attributes[len(e.Attributes)-1].Value.AsString())
	}
	return strings.Join(words, " ")
}

// wantSpans runs f under a span, and compares that span's children in the order in which they end.
func wantSpans(t *testing.T, f func(context.Context, *dlm.Manager), want ...string) {
	synctest.Test(t, func(t *testing.T) {
		recorder := tracetest.NewSpanRecorder()
		provider := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(recorder))
		o, b := New(provider), must(memlock.New(memlock.NewStore(), nil))
		m := must(dlm.NewManager(&quietStore{b, b, b, b, false}, &dlm.LockConfig{Observer: dlm.Observers(slowObserver{}, o)}))
		ctx, parent := provider.Tracer("test").Start(t.Context(), "job")
		defer parent.End()
		f(ctx, m)
		check(m.Close(ctx))
		var got []string
		for _, span := range recorder.Ended() {
			if span.Parent().Equal(parent.SpanContext()) {
				got = append(got, describe(span))
			}
		}
		if !slices.Equal(got, want) || len(o.holds) > 0 {
			t.Errorf("%d spans left open\n got %q\nwant %q", len(o.holds), got, want)
		}
	})
}

const acquired = "dlm.wait k 0s Unset acquired"

func TestWaitAndHold(t *testing.T) {
	wantSpans(t, func(ctx context.Context, m *dlm.Manager) {
		other := must(m.TryLock(context.Background(), "k", time.Minute))
		time.AfterFunc(3*time.Second, func() { check(other.Release(ctx)) })
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, _ = m.TryLock(ctx, "\xff", time.Minute)
		_, _ = m.TryLock(ctx, "k", time.Minute)
		_, _ = m.AcquireLock(short, "k", time.Minute)
		l := must(m.AcquireLock(ctx, "k", time.Minute))
		time.Sleep(5 * time.Second)
		check(l.Release(ctx))
	}, "dlm.wait \uFFFD 0s Error error", "dlm.wait k 0s Unset held", "dlm.wait k 1s Error timeout",
		"dlm.wait k 2s Unset acquired", "dlm.hold k 5s Unset")
}

func TestLossFoundByRelease(t *testing.T) {
	wantSpans(t, func(ctx context.Context, m *dlm.Manager) {
		l := must(m.TryLock(ctx, "k", time.Minute))
		must(m.ForceRelease(ctx, "k", l.Token))
		_ = l.Release(ctx)
	}, acquired, "dlm.hold k 0s Error dlm.lost:gone")
}

func TestLossBeforeTheAcquisitionEvent(t *testing.T) {
	wantSpans(t, func(ctx context.Context, m *dlm.Manager) {
		must(m.Acquire(ctx, "late", time.Minute, &dlm.AcquireOptions{MaxHold: time.Second}))
	}, "dlm.wait late 0s Unset acquired", "dlm.hold late 0s Error dlm.lost:max-hold")
}

func TestFailedRenewalAndClose(t *testing.T) {
	wantSpans(t, func(ctx context.Context, m *dlm.Manager) {
		must(m.TryLock(ctx, "flaky", time.Minute))
		time.Sleep(30 * time.Second)
	}, "dlm.wait flaky 0s Unset acquired", "dlm.hold flaky 30s Error dlm.renewal_failed:connection reset dlm.lost:closed")
}

func TestReentryAndDowngrade(t *testing.T) {
	wantSpans(t, func(ctx context.Context, m *dlm.Manager) {
		ctx = dlm.WithOwner(ctx, "job")
		outer := must(m.TryLock(ctx, "k", time.Minute))
		time.Sleep(time.Second)
		check(must(m.TryLock(ctx, "k", time.Minute)).Release(ctx))
		reader := must(m.DowngradeLock(ctx, outer))
		time.Sleep(2 * time.Second)
		check(reader.Release(ctx))
	}, acquired, acquired, "dlm.hold k 0s Unset", "dlm.hold k 1s Unset", acquired, "dlm.hold k 2s Unset")
}
