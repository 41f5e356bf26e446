// Package slogdlm logs lock events with log/slog.
//
// Losses are logged at Error, failures and forced releases at Warn, grants,
// releases and waits at Info, and renewals at Debug. Records contain keys and owners.
package slogdlm

import (
	"cmp"
	"context"
	"errors"
	"log/slog"

	"github.com/go-dlm/dlm"
)

// New returns an observer for LockConfig.Observer. A nil logger means [slog.Default].
// The result of an acquisition is logged with the caller's context.
func New(logger *slog.Logger) dlm.AcquireObserver { return observer{logger} }

type observer struct{ logger *slog.Logger }

func (o observer) Observe(e dlm.Event) { o.log(context.Background(), e) }

func (o observer) ObserveAcquire(ctx context.Context, _ *dlm.Lock, e dlm.Event) { o.log(ctx, e) }

func (o observer) log(ctx context.Context, e dlm.Event) {
	logger := cmp.Or(o.logger, slog.Default())
	if level, message := describe(e); logger.Enabled(ctx, level) {
		logger.LogAttrs(ctx, level, message, attributes(e)...)
	}
}

func describe(e dlm.Event) (slog.Level, string) {
	switch e.Kind {
	case dlm.EventAcquired:
		return slog.LevelInfo, "lock acquired"
	case dlm.EventAcquireFailed:
		if errors.Is(e.Err, dlm.ErrHeld) || errors.Is(e.Err, context.Canceled) {
			return slog.LevelInfo, "lock not acquired"
		}
		return slog.LevelWarn, "lock acquisition failed"
	case dlm.EventWaiting:
		return slog.LevelInfo, "lock wait started"
	case dlm.EventWaitEnded:
		return slog.LevelDebug, "lock wait ended"
	case dlm.EventReleased:
		if e.Err != nil {
			return slog.LevelWarn, "lock release failed"
		}
		return slog.LevelInfo, "lock released"
	case dlm.EventExtended:
		return slog.LevelDebug, "lock renewed"
	case dlm.EventExtendFailed:
		return slog.LevelWarn, "lock renewal failed"
	case dlm.EventLost:
		return slog.LevelError, "lock lost"
	case dlm.EventStoreError:
		return slog.LevelWarn, "lock store call failed"
	case dlm.EventForced:
		return slog.LevelWarn, "lock released by force"
	case dlm.EventShardFailed:
		return slog.LevelWarn, "shard failed"
	}
	return slog.LevelDebug, "lock event"
}

// attributes leaves out the fields that the event does not use.
func attributes(e dlm.Event) []slog.Attr {
	attrs := []slog.Attr{slog.String("backend", e.Backend)}
	add := func(used bool, attr slog.Attr) {
		if used {
			attrs = append(attrs, attr)
		}
	}
	add(e.Op != "", slog.String("op", e.Op))
	add(e.Key != "", slog.String("key", e.Key))
	add(e.Kind != dlm.EventStoreError, slog.String("mode", e.Mode.String()))
	add(e.Value != "", slog.String("owner", e.Value))
	add(e.Token != 0, slog.Int64("token", e.Token))
	add(e.Waited, slog.Bool("queued", true))
	add(e.Duration != 0, slog.Duration("duration", e.Duration))
	add(e.Margin != 0, slog.Duration("margin", e.Margin))
	add(e.Reason != "", slog.String("reason", string(e.Reason)))
	add(e.Err != nil, slog.Any("error", e.Err))
	return attrs
}
