package server

import (
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/go-dlm/dlm/internal/apiconv"
)

// metrics have no label that a caller can choose.
type metrics struct {
	operations *prometheus.CounterVec
	duration   *prometheus.HistogramVec
	rejected   *prometheus.CounterVec
	abandoned  prometheus.Counter
}

func newMetrics(registry prometheus.Registerer, claims *ledger, connections *atomic.Int64) *metrics {
	factory := promauto.With(registry)
	gauge := func(name, help string, value func() int) {
		factory.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 { return float64(value()) })
	}
	gauge("dlm_server_locks", "Locks held or waited for through this node.", func() int { return claims.totals().locks })
	gauge("dlm_server_waiters", "Waiters queued through this node.", func() int { return claims.totals().waiters })
	gauge("dlm_server_connections", "Open client connections.", func() int { return int(connections.Load()) })
	return &metrics{
		operations: factory.NewCounterVec(prometheus.CounterOpts{
			Name: "dlm_server_operations_total", Help: "Lock operations by result.",
		}, []string{"op", "result"}),
		duration: factory.NewHistogramVec(prometheus.HistogramOpts{
			Name: "dlm_server_operation_duration_seconds", Help: "Duration of lock operations, excluding time in a key's queue.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 15),
		}, []string{"op"}),
		rejected: factory.NewCounterVec(prometheus.CounterOpts{
			Name: "dlm_server_rejected_total", Help: "Requests and connections rejected before they were read.",
		}, []string{"reason"}),
		abandoned: factory.NewCounter(prometheus.CounterOpts{
			Name: "dlm_server_abandoned_withdrawals_total", Help: "Failed acquisitions that could not be withdrawn, and may hold their key for one TTL.",
		}),
	}
}

// observe takes a pointer so that it can be deferred.
func (m *metrics) observe(op string, start time.Time, err *error) {
	m.operations.WithLabelValues(op, resultLabel(*err)).Inc()
	m.duration.WithLabelValues(op).Observe(time.Since(start).Seconds())
}

func resultLabel(err error) string {
	if err == nil {
		return "ok"
	}
	return strings.ToLower(strings.TrimPrefix(apiconv.ReasonOf(err).String(), "REASON_"))
}
