package consullock

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
)

// disturb has one in four requests fail or take up to 8s, before the server has seen
// it or afterwards.
func (f *fake) disturb(r *rand.Rand) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.trouble = func() *fault {
		if r.IntN(4) > 0 {
			return nil
		}
		m := &fault{late: r.IntN(2) == 0}
		if r.IntN(2) == 0 {
			m.err = io.ErrUnexpectedEOF
			return m
		}
		m.hold = make(chan struct{})
		time.AfterFunc(time.Duration(r.IntN(8000))*time.Millisecond, func() { close(m.hold) })
		return m
	}
}

// Whatever becomes of requests and answers, no two hold a lock, and in the end nothing
// is left; the latter also if sessions end.
func TestRandomFaults(t *testing.T) {
	t.Parallel()
	for seed := range uint64(2) {
		for _, ends := range []bool{false, true} {
			t.Run(fmt.Sprintf("%d/%t", seed, ends), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) { randomFaults(t, seed, ends) })
			})
		}
	}
}

func randomFaults(t *testing.T, seed uint64, ends bool) {
	f, b := newFake(t)
	backends := []*Backend{b, f.open(t)}
	var managers []*dlm.Manager
	for _, b := range backends {
		m, err := dlm.NewManager(b, &dlm.LockConfig{CallTimeout: 3 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		managers = append(managers, m)
	}
	f.disturb(rand.New(rand.NewPCG(seed, 0)))
	var mu sync.Mutex
	holders := make(map[*dlm.Lock]struct{})
	enter := func(l *dlm.Lock) {
		mu.Lock()
		defer mu.Unlock()
		for h := range holders {
			if h.Key == l.Key && h.Err() == nil && (h.Mode == dlm.Exclusive || l.Mode == dlm.Exclusive) && !ends {
				t.Errorf("%q is held with tokens %d and %d", l.Key, h.Token, l.Token)
			}
		}
		holders[l] = struct{}{}
	}
	var wg sync.WaitGroup
	for i := range 8 {
		r := rand.New(rand.NewPCG(seed, uint64(i+1)))
		wg.Go(func() {
			for range 6 {
				ttl := []time.Duration{shortTTL, 25 * time.Second, longTTL}[r.IntN(3)]
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(r.IntN(60))*time.Second)
				l, err := managers[i%2].Acquire(ctx, fmt.Sprint("k", r.IntN(2)), ttl, &dlm.AcquireOptions{Shared: r.IntN(4) == 0})
				cancel()
				if err != nil {
					continue
				}
				enter(l)
				for range r.IntN(4) {
					time.Sleep(time.Duration(r.IntN(10000)) * time.Millisecond)
					if r.IntN(3) == 0 {
						_ = l.Extend(t.Context(), time.Duration(1+r.IntN(90))*time.Second) // or it has failed
					}
				}
				mu.Lock()
				delete(holders, l)
				mu.Unlock()
				_ = l.Release(t.Context()) // or it goes on in the background
			}
		})
	}
	done := make(chan struct{})
	go func() {
		wg.Wait()
		close(done)
	}()
	for over := false; !over; {
		select {
		case <-done:
			over = true
		case <-time.After(10 * time.Second):
			if list := f.tickets(t, "k0"); ends && len(list) > 0 {
				f.destroy(list[0].session)
			}
		}
	}
	f.mu.Lock()
	f.trouble = nil
	f.mu.Unlock()
	time.Sleep(time.Minute) // for what goes on in the background
	for _, b := range backends {
		nothingLeft(t, f, b, "k0")
		nothingLeft(t, f, b, "k1")
	}
	for _, m := range managers {
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
	}
}
