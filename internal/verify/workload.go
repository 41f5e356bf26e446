package verify

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// role is the job of one goroutine in every client.
type role struct {
	key   string
	kinds []Kind // each acquisition picks one
	long  bool   // holds need renewals and span faults
	// holds lists the keys that show that the role works, if that is not key.
	holds []string
}

func rolesFor(f Features) []role {
	lock := []Kind{KindLock}
	roles := []role{
		{key: "lock-1", kinds: lock},
		{key: "lock-1", kinds: lock}, // contention within one client
		{key: "lock-2", kinds: lock},
		{key: "lock-3", kinds: lock},
		{key: "long-1", kinds: lock, long: true},
		{key: "long-2", kinds: lock, long: true},
	}
	if f.Permits {
		permit := role{key: "semaphore", kinds: []Kind{KindPermit}}
		roles = append(roles, permit, permit)
	}
	if f.ReadLocks {
		roles = append(roles, role{key: "read-write", kinds: []Kind{KindRead, KindRead, KindLock}})
	}
	if f.Elections {
		roles = append(roles, role{key: "leader", kinds: []Kind{KindLeader}})
	}
	return roles
}

// startLoad starts the workers and the probes. The result stops them and waits.
func (a *agent) startLoad(ctx context.Context) (stop func()) {
	features := a.client.Features()
	roles := rolesFor(features)
	if _, ok := a.client.(SharingClient); ok && a.Header.Sharing {
		roles = append(roles, sharingRoles(features)...)
	}
	var keys []string
	for _, r := range roles {
		if r.holds == nil {
			keys = append(keys, r.key)
		}
		keys = append(keys, r.holds...)
	}
	a.emit(Event{At: a.now(), Type: eventReady, Features: &features, Keys: slices.Compact(keys)})

	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	for i, r := range roles {
		stream := uint64(a.Target.Index)<<40 | uint64(a.Starts)<<8 | uint64(i)
		w := worker{agent: a, role: r, rnd: rand.New(rand.NewPCG(a.Header.Seed, stream))}
		w.period = interval(a.Header.Rate / float64(len(roles)*a.Header.Clients))
		running.Go(func() { w.run(ctx) })
	}
	running.Go(func() { a.runProbes(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

func interval(perSecond float64) time.Duration {
	return time.Duration(float64(time.Second) / perSecond)
}

// worker plays one role.
type worker struct {
	*agent
	role
	rnd    *rand.Rand
	period time.Duration // mean time between acquisitions that do not wait
}

func (w *worker) run(ctx context.Context) {
	if w.kinds[0] == KindShard {
		w.shareShards(ctx)
		return
	}
	sleep(ctx, w.between(0, 0.5, w.period))
	for ctx.Err() == nil {
		next := time.Now().Add(w.between(0.5, 1.5, w.period))
		h := w.contend(ctx)
		if h != nil {
			h.use(ctx, w.holdTime())
			h.release()
		}
		sleep(ctx, time.Until(next))
		// A delayed write exercises fencing even in a run without faults.
		if h != nil && h.used && h.lock.Token() != 0 && w.rnd.IntN(10) == 0 {
			h.write()
		}
	}
}

// contend waits for the key, tries it once, or cancels its wait early.
func (w *worker) contend(ctx context.Context) *holder {
	req := Request{Key: w.key, Kind: w.kinds[w.rnd.IntN(len(w.kinds))]}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	switch w.rnd.IntN(12) {
	case 0, 1:
		req.NoWait = req.Kind != KindLeader
	case 2: // in the queue
		defer time.AfterFunc(w.between(0, 1, w.turn()), cancel).Stop()
	case 3: // with the request in flight
		defer time.AfterFunc(w.between(0, 3, time.Millisecond), cancel).Stop()
	}
	return w.acquire(ctx, req)
}

// turn is the hold time at which one worker in each client would keep a key busy.
func (w *worker) turn() time.Duration { return w.period / time.Duration(w.Header.Clients) }

func (w *worker) holdTime() time.Duration {
	switch {
	case w.long:
		return w.between(0.4, 2, w.Header.TTL)
	case w.between(0, 5, w.Header.TTL) < w.turn(): // about a tenth of the key's time
		return w.between(0.4, 0.6, w.Header.TTL)
	case w.rnd.IntN(4) == 0:
		return 0
	}
	return w.between(0, 1.5, w.turn())
}

// between returns a random duration from low to high units.
func (w *worker) between(low, high float64, unit time.Duration) time.Duration {
	return time.Duration((low + (high-low)*w.rnd.Float64()) * float64(unit))
}

// runProbes starts probes at a fixed rate, whether or not earlier ones have returned.
func (a *agent) runProbes(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	gap := interval(a.Header.ProbeRate)
	period, offset := gap*time.Duration(a.Header.Clients), gap*time.Duration(a.Target.Index)
	free := make(chan string, 1)
	for sleep(ctx, period-(a.now()+offset)%period) {
		running.Go(func() { a.probe(ctx, free) })
	}
}

// probe acquires and releases a key that nobody else uses. It reuses a key only
// after a confirmed release, so that one failure does not cause the next.
func (a *agent) probe(ctx context.Context, free chan string) {
	var key string
	select {
	case key = <-free:
	default:
		key = a.newProbeKey()
	}
	ctx, cancel := context.WithTimeout(ctx, a.Header.ProbeDeadline)
	defer cancel()
	if h := a.acquire(ctx, Request{Key: key, Kind: KindProbe, NoWait: true}); h != nil && h.release() {
		select {
		case free <- key:
		default:
		}
	}
}

func (a *agent) newProbeKey() string {
	return fmt.Sprintf("probe-%d-%d-%d", a.Target.Index, a.Starts, a.lastID.Add(1))
}
