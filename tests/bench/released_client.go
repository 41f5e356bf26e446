package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/dlmurl"
)

const (
	// releasedClientCommand is the process that has the manager of one store.
	releasedClientCommand = "released-client"
	// memoryURL stands for a store in that process.
	memoryURL = "memory"

	loadCallers = 128
	listSamples = 5
	// listBudget ends the sampling of a slow listing.
	listBudget = 2 * time.Second
)

// releasedRequest asks for a load, or for a measurement if it is the zero value.
type releasedRequest struct {
	Total  int // keys, including those of earlier loads
	Budget time.Duration
}

type releasedReply struct {
	Keys                              int
	HeapBytes, ListMicros, PairMicros float64
	// ListError is a result too: a listing may time out where locks still work.
	ListError string
}

// serveReleasedClient answers requests until its input ends.
func serveReleasedClient(ctx context.Context, url string, in io.Reader, out io.Writer) error {
	m, err := openManager(ctx, url)
	if err != nil {
		return err
	}
	defer m.Close(ctx)
	w := &releasedWorkload{growthRun: growthRun{m: m}}
	return serveRequests(in, out, func(req releasedRequest) (reply releasedReply, err error) {
		if req.Total > 0 {
			reply, err = w.load(ctx, req)
		} else {
			reply, err = w.measure(ctx)
		}
		if err != nil {
			err = fmt.Errorf("%s after %d keys: %w", m.Properties().Name, w.keys.Load(), err)
		}
		return reply, err
	})
}

func openManager(ctx context.Context, url string) (*dlm.Manager, error) {
	if url == memoryURL {
		return newMemoryManager(ctx, openConfig{})
	}
	backend, err := dlmurl.OpenBackend(ctx, url)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(backend, nil)
}

type releasedWorkload struct {
	growthRun
	keys atomic.Int64
}

var errBudget = errors.New("the time for the load is over")

// load locks and releases new keys, as a service with one key per order does.
func (w *releasedWorkload) load(ctx context.Context, req releasedRequest) (releasedReply, error) {
	end := time.Now().Add(req.Budget)
	err := each(req.Total-int(w.keys.Load()), loadCallers, func(int) error {
		if time.Now().After(end) {
			return errBudget
		}
		lock, err := w.m.TryLock(ctx, fmt.Sprintf("order/%09d", w.keys.Add(1)), growthTTL)
		if err != nil {
			return err
		}
		return lock.Release(ctx)
	})
	if errors.Is(err, errBudget) {
		err = nil
	}
	return releasedReply{Keys: int(w.keys.Load())}, err
}

func (w *releasedWorkload) measure(ctx context.Context) (reply releasedReply, err error) {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	reply.HeapBytes = float64(stats.HeapAlloc)
	lock, err := w.m.TryLock(ctx, "order/held", growthTTL) // sorts after all released keys
	if err != nil {
		return reply, err
	}
	if reply.ListMicros, err = w.medianList(ctx); err != nil {
		reply.ListError = err.Error()
	}
	if err := lock.Release(ctx); err != nil {
		return reply, err
	}
	reply.PairMicros, err = w.medianPair(ctx, "order/pair", 1)
	return reply, err
}

// medianList lists the only held lock.
func (w *releasedWorkload) medianList(ctx context.Context) (float64, error) {
	var took []time.Duration
	for end := time.Now().Add(listBudget); len(took) == 0 || len(took) < listSamples && time.Now().Before(end); {
		start := time.Now()
		page, err := w.m.ListLocks(ctx, "", "", listPageSize)
		if err != nil {
			return 0, err
		}
		if took = append(took, time.Since(start)); len(page) != 1 {
			return 0, fmt.Errorf("%d locks are listed, want 1", len(page))
		}
	}
	return percentile(took, 0.5), nil
}
