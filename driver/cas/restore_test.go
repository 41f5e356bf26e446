package cas_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
)

func (s *server) backUp() (backup map[string]cas.Record) {
	s.locked(func() { backup = maps.Clone(s.records) })
	return backup
}

// restore puts a backup back exactly as it was.
func (s *server) restore(backup map[string]cas.Record) {
	s.locked(func() { s.records = maps.Clone(backup) })
}

// recreate puts a backup back as Kubernetes' tools do, with new versions, names and times.
func (s *server) recreate(backup map[string]cas.Record) {
	s.locked(func() {
		s.records, s.name = make(map[string]cas.Record), "restored"
		for key, rec := range backup {
			rec.Version, rec.Written = rec.Version+" restored", s.now()
			s.records[key] = rec
		}
	})
}

// sequence checks that the tokens of the key "k" rise.
type sequence struct {
	*testing.T
	last   int64
	owners int
}

// lock waits in the queue, as a manager does.
func (q *sequence) lock(b driver.Backend, ttl time.Duration) driver.Lease {
	q.Helper()
	q.owners++
	req := request("k", fmt.Sprint("owner", q.owners), ttl)
	req.Enqueue = true
	for {
		lease, err := b.Acquire(q.Context(), req)
		switch {
		case errors.Is(err, driver.ErrHeld):
			time.Sleep(time.Second)
			continue
		case err != nil:
			q.Fatal(err)
		case lease.Token <= q.last:
			q.Fatalf("token %d follows %d", lease.Token, q.last)
		}
		q.last = lease.Token
		return lease
	}
}

func (q *sequence) cycle(clients ...driver.Backend) {
	q.Helper()
	for _, b := range clients {
		release(q.T, b, q.lock(b, time.Minute))
	}
}

// restoreCase is one history around a backup. The client "author" wrote the record last
// before the backup, and "witness" made the grants that the restore undoes. "reader" has seen
// only the first of those.
type restoreCase struct {
	age      time.Duration
	held     bool   // at the time of the backup
	next     string // the client that locks first after the restore
	recreate bool
	opts     cas.Options
}

func (c restoreCase) run(t *testing.T) {
	s, q := newServer(), &sequence{T: t}
	s.resolution = c.opts.ClockResolution
	clients := make(map[string]*cas.Backend)
	for _, name := range []string{"author", "witness", "reader", "new"} {
		clients[name] = open(t, &conn{server: s}, c.opts)
	}
	q.cycle(clients["witness"]) // so that it goes on in the author's block
	lease := q.lock(clients["author"], 5*time.Second)
	if !c.held {
		release(t, clients["author"], lease)
	}
	backup := s.backUp()
	if c.held {
		release(t, clients["author"], lease)
	}
	for i := range 3 {
		time.Sleep(c.age / 3)
		lease := q.lock(clients["witness"], time.Minute)
		if i == 0 {
			isFree(t, clients["reader"])
		}
		release(t, clients["witness"], lease)
	}
	time.Sleep(time.Millisecond)
	if c.recreate {
		s.recreate(backup)
	} else {
		s.restore(backup)
	}
	q.cycle(clients[c.next], clients["author"], clients["witness"], clients["reader"], clients["new"])
}

func TestTokensRiseAfterRestore(t *testing.T) {
	t.Parallel()
	var cases []restoreCase
	for _, age := range []time.Duration{time.Second, 30 * time.Second, time.Minute, 75 * time.Second, time.Hour} {
		for _, opts := range []cas.Options{{}, {IgnoreStoreClock: true}, {ClockResolution: time.Second, ClockSkew: time.Second}} {
			for _, next := range []string{"author", "witness", "reader", "new"} {
				for _, held := range []bool{false, true} {
					cases = append(cases, restoreCase{age, held, next, true, opts})
					// Until its block ends, nothing tells an idle author that the record was ever different.
					if next != "author" || age >= time.Minute {
						cases = append(cases, restoreCase{age, held, next, false, opts})
					}
				}
			}
		}
	}
	for _, c := range cases {
		name := fmt.Sprintf("%v/%s/held=%t,recreate=%t,ignore=%t,clock=%v", c.age, c.next, c.held, c.recreate, c.opts.IgnoreStoreClock, c.opts.ClockResolution)
		t.Run(name, func(t *testing.T) { synctest.Test(t, c.run) })
	}
}

// The client's last view is older than the backup, so the record does not seem to have gone back.
func TestOldBlockIsNotTakenForNew(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, q, opts := newServer(), &sequence{T: t}, cas.Options{IgnoreStoreClock: true}
		idle, busy := open(t, &conn{server: s}, opts), s.open(t)
		lease := q.lock(busy, time.Hour)
		isFree(t, idle) // it keeps the view of a held key
		release(t, busy, lease)
		for range 300 { // into the next block
			q.cycle(busy)
		}
		backup := s.backUp()
		for range 3 {
			time.Sleep(25 * time.Second)
			q.cycle(busy)
		}
		time.Sleep(time.Millisecond)
		s.restore(backup)
		q.cycle(idle)
	})
}

// A client reserves a block, and may or may not write it. The backup is older than that block.
func TestReservationIsUsedOnce(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		written bool
		err     error
		// pause is how long the client is idle. Without one, it sees the later grants.
		pause time.Duration
	}{
		"written":               {true, nil, time.Second},
		"written, no response":  {true, context.DeadlineExceeded, time.Second},
		"refused and overtaken": {false, driver.ErrNotApplied, 0},
		"refused and left":      {false, driver.ErrNotApplied, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, q := newServer(), &sequence{T: t}
				c, other := &conn{server: s}, s.open(t)
				b := open(t, c, cas.Options{})
				q.cycle(other)
				backup := s.backUp()
				for range 3 {
					time.Sleep(19 * time.Second)
					q.cycle(other)
				}
				time.Sleep(18 * time.Second)
				c.onPut = func(w cas.Write, send func() (cas.Record, error)) (rec cas.Record, err error) {
					if w.Key == cas.FloorKey {
						return send()
					}
					if tt.written {
						rec, _ = send()
					}
					return rec, tt.err
				}
				if _, err := b.Acquire(t.Context(), request("k", "a", time.Millisecond)); !errors.Is(err, tt.err) {
					t.Fatal(err)
				}
				synctest.Wait()
				c.onPut = nil
				time.Sleep(time.Millisecond)
				lease := q.lock(other, time.Minute)
				if tt.pause == 0 {
					isFree(t, b)
				}
				release(t, other, lease)
				time.Sleep(tt.pause + time.Millisecond)
				s.restore(backup)
				q.cycle(b)
			})
		})
	}
}

// A machine that is restored from a snapshot starts with the clock of that time.
func TestWitnessNeedsNoClockAfterRestore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, q := newServer(), &sequence{T: t}
		b := s.open(t)
		q.cycle(b)
		backup := s.backUp()
		for range 5 {
			time.Sleep(15 * time.Second)
			q.cycle(b)
		}
		s.restore(backup)
		s.locked(func() { s.offset = -75 * time.Second })
		q.cycle(b, s.open(t))
	})
}
