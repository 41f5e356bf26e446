package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/storeurl"
	"github.com/go-dlm/dlm/internal/verify"
)

// verifyGrace bounds the final checks after a signal.
const verifyGrace = 10 * time.Second

// runWorkload returns a history even if ctx ends during the run.
func (a *app) runWorkload(ctx context.Context, o *verifyOptions) (verify.History, error) {
	run, store, err := a.startWorkload(ctx, o.cfg)
	if err != nil {
		return nil, err
	}
	finishCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(verifyGrace, cancel) })()
	load, stop := context.WithTimeout(ctx, o.duration)
	defer stop()
	finished := make(chan verify.History, 1)
	context.AfterFunc(load, func() {
		run.AwaitHandover(ctx)
		finished <- run.Finish(finishCtx)
	})

	m := display.NewMessenger(a.console(), o.quiet)
	defer m.Close()
	m.Notice("verifying %v for %v with %d clients", store, o.duration, o.cfg.Clients)
	interval := 5 * time.Second
	if m.Columns() > 0 {
		interval = 250 * time.Millisecond
	}
	for start, tick := time.Now(), time.Tick(interval); ; {
		select {
		case history := <-finished:
			m.ClearStatus()
			return history, nil
		case <-tick:
		}
		phase := fmt.Sprintf("%v of %v", time.Since(start).Truncate(time.Second), o.duration)
		if load.Err() != nil {
			phase = "checking recovery and cleanup"
		}
		progress := run.Progress()
		m.ShowStatus(fmt.Sprintf("%s: %d grants, %d errors", phase, progress.Acquired, progress.Errors))
	}
}

func (a *app) startWorkload(ctx context.Context, cfg verify.Config) (*verify.Run, *dlmurl.Store, error) {
	url, source, err := a.backendURL()
	if err != nil {
		return nil, nil, err
	}
	var store *dlmurl.Store
	cfg.Files = storeurl.RecordFiles(func() { store, err = a.parseStore(url, source) })
	if err == nil && store.NegotiatesTLS {
		err = checkPostgresFiles(url)
	}
	if err != nil {
		return nil, nil, err
	}
	err = a.withManagerOn(ctx, store, func(ctx context.Context, m *dlm.Manager) error { return a.tryOneLock(ctx, store, m, cfg) })
	if err != nil {
		return nil, nil, err
	}
	cfg.Store, cfg.Seed, cfg.URL = store.String(), uint64(mathrand.Uint32()), func(int) string { return url }
	cfg.Sharing = true
	cfg.RecoveryLimit = max(verify.DefaultRecoveryLimit, 4*cfg.TTL)
	ctx, cancel := context.WithTimeout(ctx, a.connectTimeout+connect.FailoverAllowance)
	defer cancel()
	run, err := verify.Start(ctx, cfg)
	if err != nil {
		return nil, nil, exitWith(exitStore, "cannot use %v: %w", store, err)
	}
	return run, store, nil
}

// tryOneLock fails quickly on an unusable store, where the clients would keep retrying.
func (a *app) tryOneLock(ctx context.Context, store *dlmurl.Store, m *dlm.Manager, cfg verify.Config) error {
	callCtx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer a.connectTimer(ctx, store, cancel)()
	lock, err := m.TryLock(callCtx, cfg.Prefix+rand.Text(), cfg.TTL)
	if err == nil {
		_, err = m.GetLock(callCtx, lock.Key)
		err = errors.Join(err, lock.Release(callCtx))
	}
	if err != nil {
		return unavailable(ctx, store, err)
	}
	return nil
}
