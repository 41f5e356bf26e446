package daemon

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/policy"
	"github.com/go-dlm/dlm/internal/sharing"
)

// The limit on log lines about abnormal ends.
const endsLoggedPerSecond, endsLoggedAtOnce = 10, 100

// endReporter counts the ends of holds and logs the abnormal ones, with or without a journal.
type endReporter struct {
	counters map[history.Outcome]prometheus.Counter
	budget   policy.Bucket
	queue    chan history.Hold
	skipped  atomic.Int64
}

func newEndReporter(registry prometheus.Registerer) *endReporter {
	holds := promauto.With(registry).NewCounterVec(prometheus.CounterOpts{
		Name: "dlm_server_holds_total", Help: "Holds by how they ended. On Raft only the leader counts, so sum over the nodes.",
	}, []string{"outcome"})
	r := &endReporter{
		counters: make(map[history.Outcome]prometheus.Counter), budget: policy.NewBucket(endsLoggedPerSecond, endsLoggedAtOnce),
		queue: make(chan history.Hold, endsLoggedAtOnce),
	}
	for _, outcome := range []history.Outcome{history.Released, history.Expired, history.Forced, history.Lost, history.Unknown} {
		r.counters[outcome] = holds.WithLabelValues(string(outcome))
	}
	return r
}

// report never blocks, although the log may.
func (r *endReporter) report(h history.Hold) {
	if sharing.IsStandby(h.Owner) { // it protects no work, so its end is no reason for an alert
		return
	}
	if h.Outcome == history.Expired && h.Planned {
		h.Outcome = history.Released
	}
	if r.counters[h.Outcome].Inc(); !h.Abnormal() {
		return
	}
	if r.budget.Take(time.Now()) {
		select {
		case r.queue <- h:
			return
		default:
		}
	}
	r.skipped.Add(1)
}

// run writes the log until the context ends.
func (r *endReporter) run(ctx context.Context, log *slog.Logger) {
	summary := time.NewTicker(10 * time.Second)
	defer summary.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case h := <-r.queue:
			log.LogAttrs(ctx, slog.LevelWarn, "a lock ended without a release", endAttrs(h)...)
		case <-summary.C:
			if count := r.skipped.Swap(0); count > 0 {
				log.Warn("further locks ended without a release; see dlm history --lost", "count", count)
			}
		}
	}
}

func endAttrs(h history.Hold) []slog.Attr {
	nameHolder(&h)
	attrs := []slog.Attr{
		slog.String("key", h.Key), slog.String("holder", h.Label), slog.String("client", h.Client),
		slog.Int64("token", h.Token), slog.String("outcome", string(h.Outcome)),
	}
	if h.Presumed {
		attrs = append(attrs, slog.Bool("presumed", true))
	}
	if h.Reason != "" {
		attrs = append(attrs, slog.String("reason", h.Reason))
	}
	if h.ForcedBy != "" {
		attrs = append(attrs, slog.String("forced-by", h.ForcedBy))
	}
	return attrs
}
