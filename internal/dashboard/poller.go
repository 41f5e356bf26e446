package dashboard

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

const (
	readTimeout = 30 * time.Second
	// firstReadWait is how long a request waits before it reports "loading".
	firstReadWait = 3 * time.Second
	// staleAfter is how late a reading may be before the page warns of it.
	staleAfter = 5 * time.Second
	// restFactor limits reading to a fifth of the time on a large or slow store.
	restFactor    = 4
	maxRetryPause = 5 * time.Second
)

// reading is a poller's latest result. It is immutable.
type reading[T any] struct {
	value T             // from the last successful read
	at    time.Time     // of that read; zero if there was none
	err   error         // from the last read
	took  time.Duration // of the last successful read
	due   time.Time     // when the next result is expected
}

// poller repeats one read while requests ask for its result. Its pace does not
// depend on the number of requests.
type poller[T any] struct {
	interval time.Duration
	linger   time.Duration // polling stops this long after the last request
	read     func(ctx context.Context, previous T) (T, error)

	mu     sync.Mutex
	wanted time.Time
	run    *pollRun[T] // nil while idle
}

type pollRun[T any] struct {
	latest atomic.Pointer[reading[T]]
	first  chan struct{} // closed when latest is set
}

// start records a request, and begins polling if the poller is idle.
func (p *poller[T]) start(tasks *taskGroup) *pollRun[T] {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wanted = time.Now()
	if p.run == nil {
		run := &pollRun[T]{first: make(chan struct{})}
		p.run = run
		tasks.spawn(func(ctx context.Context) { p.loop(ctx, run) })
	}
	return p.run
}

// await returns the latest reading, or the zero reading if the first one is slow.
func (r *pollRun[T]) await(ctx context.Context) reading[T] {
	select {
	case <-r.first:
		return *r.latest.Load()
	case <-time.After(firstReadWait):
	case <-ctx.Done():
	}
	return reading[T]{}
}

func (p *poller[T]) loop(ctx context.Context, run *pollRun[T]) {
	for last := (reading[T]{}); ctx.Err() == nil && !p.stopIfUnwanted(); {
		next, pause := p.readOnce(ctx, last)
		if run.latest.Swap(&next) == nil {
			close(run.first)
		}
		last = next
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

func (p *poller[T]) readOnce(ctx context.Context, r reading[T]) (_ reading[T], pause time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	start := time.Now()
	value, err := p.read(ctx, r.value)
	took := time.Since(start)
	// One slow read is a stall, after which the page must catch up quickly.
	pause = max(p.interval, restFactor*min(took, r.took))
	if err == nil {
		r.value, r.at, r.took = value, time.Now(), took
	} else {
		pause = min(pause, maxRetryPause)
	}
	r.err, r.due = err, time.Now().Add(pause+took)
	return r, pause
}

func (p *poller[T]) stopIfUnwanted() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.wanted) > p.linger {
		p.run = nil
	}
	return p.run == nil
}

func (p *poller[T]) idle() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.run == nil
}

// taskGroup runs goroutines until it is closed.
type taskGroup struct {
	ctx    context.Context
	cancel context.CancelFunc
	mu     sync.Mutex // orders spawn and close
	wg     sync.WaitGroup
}

func (g *taskGroup) spawn(f func(context.Context)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx.Err() == nil {
		g.wg.Go(func() { f(g.ctx) })
	}
}

func (g *taskGroup) close() {
	g.mu.Lock()
	g.cancel()
	g.mu.Unlock()
	g.wg.Wait()
}
