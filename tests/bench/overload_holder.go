package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/dlmurl"
)

const (
	// holderCommand is the process that holds locks beside overloadCommand.
	holderCommand = "overload-holder"
	// holderCalls is how many locks it acquires or releases at a time.
	holderCalls = 64
)

// holderRequest asks for locks. Without any, it asks to release those that are held.
type holderRequest struct {
	Locks int
	TTL   time.Duration
}

// holderReply describes the locks that were released.
type holderReply struct {
	Locks, Lost int
	// LeastMargin is the shortest time that a lock had left, at a renewal or at the end.
	LeastMargin time.Duration
}

// lockHolder is a manager with default settings, and its observer.
type lockHolder struct {
	manager *dlm.Manager
	locks   []*dlm.Lock

	mu    sync.Mutex
	reply holderReply
}

func serveHolder(ctx context.Context, url string, in io.Reader, out io.Writer) (err error) {
	h := new(lockHolder)
	h.manager, err = dlmurl.Open(ctx, url, &dlm.LockConfig{Observer: h})
	if err != nil {
		return err
	}
	defer h.manager.Close(ctx)
	return serveRequests(in, out, func(req holderRequest) (holderReply, error) {
		if req.Locks > 0 {
			return holderReply{}, h.acquire(ctx, req)
		}
		return h.release(ctx), nil
	})
}

func (h *lockHolder) acquire(ctx context.Context, req holderRequest) error {
	h.mu.Lock()
	h.reply = holderReply{Locks: req.Locks, LeastMargin: req.TTL}
	h.mu.Unlock()
	h.locks = make([]*dlm.Lock, req.Locks)
	prefix := "held/" + rand.Text()[:8]
	return each(req.Locks, holderCalls, func(i int) (err error) {
		h.locks[i], err = h.manager.TryLock(ctx, fmt.Sprint(prefix, "/", i), req.TTL)
		return err
	})
}

// release counts a lock as lost if its holder or the store says so.
func (h *lockHolder) release(ctx context.Context) holderReply {
	for _, lock := range h.locks {
		h.noteMargin(time.Until(lock.Deadline()))
	}
	_ = each(len(h.locks), holderCalls, func(i int) error {
		if errors.Is(h.locks[i].Release(ctx), dlm.ErrLost) {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.reply.Lost++
		}
		return nil
	})
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.reply
}

// Observe implements [dlm.Observer].
func (h *lockHolder) Observe(e dlm.Event) {
	if e.Kind == dlm.EventExtended {
		h.noteMargin(e.Margin)
	}
}

func (h *lockHolder) noteMargin(margin time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.reply.LeastMargin = min(h.reply.LeastMargin, max(margin, 0))
}
