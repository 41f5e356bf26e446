// Package oteldlm records locks as OpenTelemetry spans.
//
// Set an [Observer] as LockConfig.Observer. Each acquisition then adds two
// children to the span in the caller's context:
//
//	dlm.wait  from the call to its result
//	dlm.hold  from the grant to the release or loss
//
// A loss adds the event dlm.lost to the hold span and sets its status to Error.
// A failed renewal adds dlm.renewal_failed. Spans contain keys and owners.
package oteldlm

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/go-dlm/dlm"
)

// Observer creates spans. It is safe for concurrent use by any number of managers.
type Observer struct {
	tracer trace.Tracer

	mu    sync.Mutex
	holds map[string][]hold // by Lock.Value, which re-entrant locks share
}

type hold struct {
	lock *dlm.Lock
	span trace.Span
}

var _ dlm.AcquireObserver = (*Observer)(nil)

// New returns an observer. A nil provider means the global one.
func New(provider trace.TracerProvider) *Observer {
	if provider == nil {
		provider = otel.GetTracerProvider()
	}
	return &Observer{tracer: provider.Tracer("github.com/go-dlm/dlm/observe/oteldlm"), holds: make(map[string][]hold)}
}

// ObserveAcquire implements [dlm.AcquireObserver].
func (o *Observer) ObserveAcquire(ctx context.Context, lock *dlm.Lock, e dlm.Event) {
	now, result := time.Now(), resultOf(e.Err)
	common := trace.WithAttributes(
		attribute.String("dlm.key", validUTF8(e.Key)), attribute.String("dlm.backend", e.Backend), attribute.Stringer("dlm.mode", e.Mode),
	)
	_, wait := o.tracer.Start(ctx, "dlm.wait", common, trace.WithTimestamp(now.Add(-e.Duration)),
		trace.WithAttributes(attribute.Bool("dlm.queued", e.Waited), attribute.String("dlm.result", result)))
	if result == "timeout" || result == "error" {
		setError(wait, e.Err)
	}
	wait.End(trace.WithTimestamp(now))
	if e.Err != nil {
		return
	}
	_, span := o.tracer.Start(ctx, "dlm.hold", common, trace.WithTimestamp(now),
		trace.WithAttributes(attribute.Int64("dlm.token", e.Token), attribute.String("dlm.owner", validUTF8(e.Value))))
	if !span.IsRecording() {
		span.End()
	} else if err := o.track(hold{lock, span}); err != nil {
		endHold(span, err)
	}
}

func resultOf(err error) string {
	switch {
	case err == nil:
		return "acquired"
	case errors.Is(err, context.DeadlineExceeded):
		return "timeout"
	case errors.Is(err, context.Canceled):
		return "canceled"
	case errors.Is(err, dlm.ErrHeld) && !errors.Is(err, dlm.ErrClosed):
		return "held"
	}
	return "error"
}

// Observe implements [dlm.Observer].
func (o *Observer) Observe(e dlm.Event) {
	switch e.Kind {
	case dlm.EventReleased, dlm.EventLost:
		if span := o.takeEnded(e.Value); span != nil {
			endHold(span, e.Err)
		}
	case dlm.EventExtendFailed:
		o.mu.Lock()
		defer o.mu.Unlock()
		for _, h := range o.holds[e.Value] {
			h.span.AddEvent("dlm.renewal_failed", trace.WithAttributes(
				attribute.Float64("dlm.margin_seconds", e.Margin.Seconds()), attribute.String("dlm.error", validUTF8(e.Err.Error())),
			))
		}
	}
}

// track keeps a span until its lock's last event. If the lock has ended, that
// event may have passed, so track returns the lock's error instead.
func (o *Observer) track(h hold) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if err := h.lock.Err(); err != nil {
		return err
	}
	o.holds[h.lock.Value] = append(o.holds[h.lock.Value], h)
	return nil
}

// takeEnded removes and returns the span of one ended lock, or nil.
func (o *Observer) takeEnded(value string) trace.Span {
	o.mu.Lock()
	defer o.mu.Unlock()
	holds := o.holds[value]
	i := slices.IndexFunc(holds, func(h hold) bool { return h.lock.Err() != nil })
	if i < 0 {
		return nil
	}
	span := holds[i].span
	if o.holds[value] = slices.Delete(holds, i, i+1); len(holds) == 1 {
		delete(o.holds, value)
	}
	return span
}

func endHold(span trace.Span, err error) {
	if lost, ok := errors.AsType[*dlm.LostError](err); ok {
		span.AddEvent("dlm.lost", trace.WithAttributes(attribute.String("dlm.reason", string(lost.Reason))))
	}
	if err != nil {
		setError(span, err)
	}
	span.End()
}

func setError(span trace.Span, err error) { span.SetStatus(codes.Error, validUTF8(err.Error())) }

// validUTF8 protects the export: protobuf refuses a batch with one invalid string.
func validUTF8(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }
