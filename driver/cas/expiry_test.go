package cas_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
)

// isFree tries the key "k" once.
func isFree(t *testing.T, b driver.Backend) bool {
	t.Helper()
	_, err := b.Acquire(t.Context(), request("k", "probe", time.Minute))
	if err != nil && !errors.Is(err, driver.ErrHeld) {
		t.Fatal(err)
	}
	return err == nil
}

func TestNewProcessSeesExpiry(t *testing.T) {
	t.Parallel()
	const ttl = 10 * time.Second
	for _, tt := range []struct {
		name string
		opts cas.Options
		// The lease starts 0.9s after a whole second.
		free time.Duration
	}{
		{"exact clock", cas.Options{}, ttl},
		{"skew", cas.Options{ClockSkew: time.Second}, ttl + time.Second},
		{"whole seconds", cas.Options{ClockResolution: time.Second}, ttl + 100*time.Millisecond},
	} {
		for _, between := range []string{"nobody", "brief waiters"} {
			t.Run(tt.name+"/"+between, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newServer()
					s.resolution = tt.opts.ClockResolution
					process := func() *cas.Backend { return open(t, &conn{server: s}, tt.opts) }
					time.Sleep(900 * time.Millisecond)
					start := time.Now()
					acquire(t, process(), "k", "crashed", ttl)
					for i := 0; between != "nobody" && i < 9; i++ {
						time.Sleep(time.Second)
						b, req := process(), request("k", "waiter", ttl)
						req.Enqueue = true
						if _, err := b.Acquire(t.Context(), req); !errors.Is(err, driver.ErrHeld) {
							t.Fatal(err)
						}
						release(t, b, driver.Lease{Key: "k", Owner: "waiter"})
					}
					time.Sleep(time.Until(start.Add(tt.free)) - 1)
					if isFree(t, process()) {
						t.Fatal("the key is free early")
					}
					if time.Sleep(time.Nanosecond); !isFree(t, process()) {
						t.Fatal("the key is still held")
					}
				})
			})
		}
	}
}

func TestStepOfTheStoreClockEndsNoLeaseEarly(t *testing.T) {
	t.Parallel()
	const ttl = 10 * time.Second
	const unnoticed = 50 * time.Millisecond // only a process that has seen the lease is safe from it
	for _, step := range []time.Duration{time.Hour, -time.Hour, unnoticed} {
		for _, reader := range []string{"saw the lease", "saw the lease before its renewal", "saw another key", "ignores the clock"} {
			if step == unnoticed && reader == "saw another key" {
				continue
			}
			t.Run(fmt.Sprint(step, "/", reader), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newServer()
					holder, b := s.open(t), open(t, &conn{server: s}, cas.Options{IgnoreStoreClock: reader == "ignores the clock"})
					lease := acquire(t, holder, "k", "a", ttl)
					if reader == "saw the lease before its renewal" {
						time.Sleep(ttl / 3)
						isFree(t, b)
						if err := extend(t.Context(), holder, lease); err != nil {
							t.Fatal(err)
						}
					} else if reader == "saw the lease" {
						isFree(t, b)
					} else if reader == "saw another key" {
						acquire(t, b, "other", "b", ttl)
					}
					s.locked(func() { s.offset = step })
					for _, wait := range []time.Duration{0, ttl - 1} {
						if time.Sleep(wait); isFree(t, b) {
							t.Fatalf("the key is free after %v", wait)
						}
					}
					if time.Sleep(time.Nanosecond); !isFree(t, b) {
						t.Fatal("the key is still held")
					}
				})
			})
		}
	}
}

// A client that saw a lease late counts a later deadline than the others.
func TestClientsWithDifferentDeadlines(t *testing.T) {
	t.Parallel()
	start := func(t *testing.T) (early, late *cas.Backend, lease driver.Lease) {
		s, opts := newServer(), cas.Options{IgnoreStoreClock: true}
		early, late = open(t, &conn{server: s}, opts), open(t, &conn{server: s}, opts)
		lease = acquire(t, early, "k", "a", 10*time.Second)
		time.Sleep(8 * time.Second)
		isFree(t, late)
		return early, late, lease
	}
	t.Run("a renewal within the later one", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			early, late, lease := start(t)
			lease.TTL = 5 * time.Second
			if err := extend(t.Context(), late, lease); err != nil {
				t.Fatal(err)
			}
			if time.Sleep(lease.TTL - 1); isFree(t, early) {
				t.Error("the key is free within the renewal")
			}
		})
	})
	t.Run("a renewal after a loss", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			early, late, lease := start(t)
			time.Sleep(2 * time.Second)
			for _, b := range []*cas.Backend{early, late} {
				if err := extend(t.Context(), b, lease); !errors.Is(err, driver.ErrLost) {
					t.Errorf("Extend: %v", err)
				}
			}
		})
	})
}

// The standby of a takeover only reads its key, and the job's next run is a new process.
func TestTicksEndAlthoughTheStoreClockIsIgnored(t *testing.T) {
	t.Parallel()
	const ttl = time.Minute
	for _, c := range []struct {
		name, owner   string
		watched, ends bool
	}{
		{"dead runner and standby", "a+run:3600s/X", true, true},
		{"runner and new process", "a+run:3600s/X", false, false},
		{"mark and new process", "a+run:60s/X", false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, opts := newServer(), cas.Options{IgnoreStoreClock: true}
				holder := open(t, &conn{server: s}, opts)
				acquire(t, holder, "k", c.owner, ttl)
				if err := holder.Close(); err != nil {
					t.Fatal(err)
				}
				reader := open(t, &conn{server: s}, opts)
				for i, wait := range []time.Duration{0, ttl - 1, 1} {
					time.Sleep(wait)
					if !c.watched {
						_ = reader.Close()
						reader = open(t, &conn{server: s}, opts)
					}
					info, err := reader.Inspect(t.Context(), "k")
					if ended := len(info.Holders) == 0; err != nil || ended != (i == 2 && c.ends) {
						t.Fatalf("read %d: %+v, %v", i, info, err)
					}
				}
			})
		})
	}
}
