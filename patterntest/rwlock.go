package patterntest

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

var readWriteCases = []testCase{
	{"Exclusion", readWriteExclusion},
	{"WaitingWriterIsNotPassed", waitingWriterIsNotPassed},
	{"ReadersEnterTogether", readersEnterTogether},
	{"WriterAmongManyReaders", writerAmongManyReaders},
	{"DeadReader", deadReader},
	{"ReadAgainBesideAWriter", readAgainBesideAWriter},
	{"UpgradeIsRefused", upgradeIsRefused},
	{"ReadWithinWrite", readWithinWrite},
	{"TokensRise", readWriteTokensRise},
	{"Downgrade", downgradeLetsReadersIn},
	{"DowngradeHasNoGap", downgradeHasNoGap},
	{"DowngradeOfAnOwner", downgradeOfAnOwner},
}

// readWriteLocks runs the cases, or checks the refusal.
func readWriteLocks(t *testing.T, cfg *Config) {
	runIfSupported(t, cfg, readWriteCases, func(s *stage, c *client) bool {
		supported := c.Properties().SharedMode
		if _, err := dlm.NewReadWriteLock(c.OptionsManager, "rw"); !supported && !errors.Is(err, errors.ErrUnsupported) {
			s.Errorf("a read-write lock on a store without shared locks: %v", err)
		}
		return supported
	})
}

// readWrite returns the read-write lock that the cases use.
func (s *stage) readWrite(c *client) *dlm.ReadWriteLock {
	s.Helper()
	rw, err := dlm.NewReadWriteLock(c.OptionsManager, "rw")
	if err != nil {
		s.Fatal(err)
	}
	return rw
}

// owned takes a lock for an owner.
func owned(owner string, a acquire) acquire {
	return func(ctx context.Context, ttl time.Duration) (*dlm.Lock, error) {
		return a(dlm.WithOwner(ctx, owner), ttl)
	}
}

func readWriteExclusion(s *stage) {
	const rounds = 4
	var readers, writers atomic.Int32
	read := func(rw *dlm.ReadWriteLock) (*dlm.Lock, error) {
		l, err := rw.AcquireRead(s.ctx, ttl)
		if err == nil {
			readers.Add(1)
			time.Sleep(time.Millisecond) // lets other callers contend
			if n := writers.Load(); n > 0 {
				s.Errorf("a reader overlaps with %d writers", n)
			}
			readers.Add(-1)
		}
		return l, err
	}
	write := func(rw *dlm.ReadWriteLock) (*dlm.Lock, error) {
		l, err := rw.AcquireWrite(s.ctx, ttl)
		if err == nil {
			writers.Add(1)
			time.Sleep(time.Millisecond)
			if r, w := readers.Load(), writers.Load(); r > 0 || w > 1 {
				s.Errorf("a writer overlaps with %d readers and %d other writers", r, w-1)
			}
			writers.Add(-1)
		}
		return l, err
	}
	var group sync.WaitGroup
	for range 2 {
		rw := s.readWrite(s.open(nil))
		for _, enter := range []func(*dlm.ReadWriteLock) (*dlm.Lock, error){read, read, write, write} {
			group.Go(func() {
				for range rounds {
					l, err := enter(rw)
					if err == nil {
						err = l.Release(s.ctx)
					}
					if err != nil {
						s.Error(err)
						return
					}
				}
			})
		}
	}
	group.Wait()
	s.free(s.open(nil), "rw")
}

func waitingWriterIsNotPassed(s *stage) {
	a, b := s.open(nil), s.open(nil)
	if !a.Properties().FairQueue {
		return
	}
	readA, readB := s.readWrite(a), s.readWrite(b)
	reader := s.take(readA.AcquireRead)
	writer := s.wait(b, readB.AcquireWrite)
	s.refused("a reader while a writer waits", readA.TryRead)
	late := s.wait(a, readA.AcquireRead)
	second := s.wait(b, readB.AcquireWrite)
	s.release(reader)
	w := await(s, "the writer", writer)
	still(s, "a reader while a writer holds the key", late)
	s.refused("a reader while a writer holds the key", readA.TryRead)
	s.release(w)
	r := await(s, "the reader behind the writer", late)
	still(s, "a writer while a reader holds the key", second)
	s.release(r)
	s.release(await(s, "the second writer", second))
	s.free(a, "rw")
}

func readersEnterTogether(s *stage) {
	clients := []*client{s.open(nil), s.open(nil)}
	writer := s.take(s.readWrite(clients[0]).AcquireWrite)
	var waiting []*pending[*dlm.Lock]
	for i := range 6 {
		c := clients[i%2]
		waiting = append(waiting, s.wait(c, s.readWrite(c).AcquireRead))
	}
	s.release(writer)
	// None of them releases before all are in.
	var inside []*dlm.Lock
	for _, p := range waiting {
		inside = append(inside, await(s, "one of the readers", p))
	}
	s.refused("a writer while readers hold the key", s.readWrite(clients[1]).TryWrite)
	for _, l := range inside {
		s.release(l)
	}
	s.free(clients[0], "rw")
}

// A continuous stream of overlapping readers does not starve a writer.
func writerAmongManyReaders(s *stage) {
	a, b := s.open(nil), s.open(nil)
	if !a.Properties().FairQueue {
		return
	}
	rw := s.readWrite(a)
	first := s.take(rw.AcquireRead)
	writer := s.wait(b, s.readWrite(b).AcquireWrite)
	var group sync.WaitGroup
	written := make(chan struct{})
	for range 3 {
		group.Go(func() {
			for over := false; !over; {
				select {
				case <-written:
					over = true
				default:
				}
				l, err := rw.AcquireRead(s.ctx, ttl)
				if err == nil {
					err = l.Release(s.ctx)
				}
				if err != nil {
					s.Error(err)
					return
				}
			}
		})
	}
	s.release(first)
	l := await(s, "the writer among readers", writer)
	close(written)
	s.release(l)
	group.Wait()
	s.free(a, "rw")
}

func deadReader(s *stage) {
	dead, c := s.open(&dlm.LockConfig{AutoRenew: dlm.Off}), s.open(nil)
	if !s.lapses(c) {
		return
	}
	live := s.take(s.readWrite(c).AcquireRead)
	abandoned, err := s.readWrite(dead).AcquireRead(s.ctx, lapse)
	if err != nil {
		s.Fatal(err)
	}
	writer := s.wait(c, s.readWrite(c).AcquireWrite)
	s.release(live)
	nextWithin(s, lapse+pollJitter, "the writer behind a dead reader", writer.done)
	s.wantTakeover(abandoned)
	w := await(s, "the writer behind a dead reader", writer)
	if err := abandoned.Err(); !errors.Is(err, dlm.ErrLost) {
		s.Errorf("a writer got the key while the dead reader's Err is %v, want ErrLost", err)
	}
	s.release(w)
	s.free(c, "rw")
}

// A reader can re-enter at once, even while a writer waits.
func readAgainBesideAWriter(s *stage) {
	a, b := s.open(nil), s.open(nil)
	rw := s.readWrite(a)
	outer := s.take(owned("o", rw.AcquireRead))
	writer := s.wait(b, s.readWrite(b).AcquireWrite)
	inner := s.take(owned("o", rw.AcquireRead))
	if inner.Token != outer.Token || inner.Value != outer.Value {
		s.Errorf("re-entry into %v returned a different lock: %v", outer, inner)
	}
	s.release(outer)
	still(s, "the writer, while a reader holds the key", writer)
	s.release(inner)
	s.release(await(s, "the writer", writer))
	s.free(a, "rw")
}

// A reader that asks for the write lock gets an UpgradeError at once.
func upgradeIsRefused(s *stage) {
	a, b := s.open(nil), s.open(nil)
	rw := s.readWrite(a)
	locks := map[string]*dlm.Lock{"o": s.take(owned("o", rw.AcquireRead)), "p": s.take(owned("p", rw.AcquireRead))}
	writer := s.wait(b, s.readWrite(b).AcquireWrite)
	for owner, reading := range locks {
		for _, write := range []acquire{rw.AcquireWrite, rw.TryWrite} {
			l, err := owned(owner, write)(s.ctx, ttl)
			up, ok := errors.AsType[*dlm.UpgradeError](err)
			if !ok || up.Key != "rw" || up.Token != reading.Token || !errors.Is(err, dlm.ErrInvalid) {
				s.Fatalf("an upgrade returned %v, %v; want an UpgradeError", l, err)
			}
		}
	}
	for _, l := range locks {
		if err := l.Err(); err != nil {
			s.Errorf("a reader after its upgrade was refused: %v", err)
		}
		s.release(l)
	}
	s.release(await(s, "the writer", writer))
	// An owner that reads no more may write.
	s.release(s.take(owned("o", rw.TryWrite)))
	s.free(a, "rw")
}

func readWithinWrite(s *stage) {
	a, b := s.open(nil), s.open(nil)
	rw := s.readWrite(a)
	write := s.take(owned("o", rw.AcquireWrite))
	read := s.take(owned("o", rw.AcquireRead))
	if read.Token != write.Token || read.Mode != dlm.Exclusive {
		s.Errorf("a read lock inside %v is %v (%v), want the same exclusive lock", write, read, read.Mode)
	}
	s.release(write)
	s.refused("a reader while the writer's nested lock is held", s.readWrite(b).TryRead)
	s.release(read)
	s.release(s.take(s.readWrite(b).TryRead))
	s.free(a, "rw")
}

func readWriteTokensRise(s *stage) {
	a, b := s.open(nil), s.open(nil)
	var last int64
	for i, c := range []*client{a, b, b, a, a} {
		enter := s.readWrite(c).AcquireRead
		if i%2 == 1 {
			enter = s.readWrite(c).AcquireWrite
		}
		l := s.take(enter)
		if l.Token <= last {
			s.Errorf("token %d (%v) is not above the previous token %d", l.Token, l.Mode, last)
		}
		last = l.Token
		s.release(l)
	}
}

// downgrades says whether the client's store can downgrade, or checks the refusal.
func (s *stage) downgrades(c *client) bool {
	s.Helper()
	if c.Properties().Downgrade {
		return true
	}
	l := s.take(s.readWrite(c).AcquireWrite)
	if read, err := s.readWrite(c).Downgrade(s.ctx, l); !errors.Is(err, errors.ErrUnsupported) {
		s.Errorf("a downgrade on a store that has none: %v, %v", read, err)
	}
	if err := l.Err(); err != nil {
		s.Errorf("the write lock ended after an unsupported downgrade: %v", err)
	}
	s.release(l)
	return false
}

// downgrade turns a write lock into a read lock.
func (s *stage) downgrade(c *client, l *dlm.Lock) *dlm.Lock {
	s.Helper()
	read, err := s.readWrite(c).Downgrade(s.ctx, l)
	if err != nil {
		s.Fatal(err)
	}
	if read.Mode != dlm.Shared || read.Token != l.Token || read.Value != l.Value {
		s.Errorf("downgraded from %v to %v (%v)", l, read, read.Mode)
	}
	return read
}

func downgradeLetsReadersIn(s *stage) {
	a, b := s.open(nil), s.open(nil)
	if !s.downgrades(a) {
		return
	}
	readA, readB := s.readWrite(a), s.readWrite(b)
	write := s.take(readA.AcquireWrite)
	first := s.wait(b, readB.AcquireRead)
	second := s.wait(a, readA.AcquireRead)
	writer := s.wait(b, readB.AcquireWrite)
	late := s.wait(a, readA.AcquireRead)
	read := s.downgrade(a, write)
	s.over("the write lock", write.Done())
	s.release(write) // which does nothing
	s.release(await(s, "the first reader", first), await(s, "the second reader", second))
	s.refused("a writer while a reader holds the key", readA.TryWrite)
	still(s, "the writer, while a reader holds the key", writer)
	still(s, "the reader behind the writer", late)
	s.release(read)
	w := await(s, "the writer", writer)
	still(s, "the reader, while a writer holds the key", late)
	// Once more, by the client of the writer.
	next := s.wait(b, readB.AcquireWrite)
	read = s.downgrade(b, w)
	s.release(await(s, "the reader at the head", late))
	still(s, "the next writer, while a reader holds the key", next)
	s.release(read)
	s.release(await(s, "the next writer", next))
	s.free(a, "rw")
}

// No other writer runs between a write and the read after its downgrade.
func downgradeHasNoGap(s *stage) {
	const rounds = 8
	clients := []*client{s.open(nil), s.open(nil)}
	if !s.downgrades(clients[0]) {
		return
	}
	var written atomic.Int64 // what the lock protects: who wrote last
	var group sync.WaitGroup
	for i := range 6 {
		c := clients[i%2]
		rw := s.readWrite(c)
		group.Go(func() {
			for round := range rounds {
				if i%3 == 2 {
					l, err := rw.AcquireRead(s.ctx, ttl)
					if err != nil {
						s.Error(err)
						return
					}
					before := written.Load()
					time.Sleep(time.Millisecond)
					if after := written.Load(); after != before {
						s.Errorf("the value changed to %d from %d under a read lock", after, before)
					}
					if err := l.Release(s.ctx); err != nil {
						s.Error(err)
						return
					}
					continue
				}
				l, err := rw.AcquireWrite(s.ctx, ttl)
				if err != nil {
					s.Error(err)
					return
				}
				mine := int64(1000*(i+1) + round)
				written.Store(mine)
				l, err = rw.Downgrade(s.ctx, l)
				if err != nil {
					s.Error(err)
					return
				}
				time.Sleep(time.Millisecond)
				if now := written.Load(); now != mine {
					s.Errorf("the value changed to %d from %d during a downgrade", now, mine)
				}
				if err := l.Release(s.ctx); err != nil {
					s.Error(err)
					return
				}
			}
		})
	}
	group.Wait()
	s.free(clients[0], "rw")
}

func downgradeOfAnOwner(s *stage) {
	a, b := s.open(nil), s.open(nil)
	if !s.downgrades(a) {
		return
	}
	rw := s.readWrite(a)
	outer, inner := s.take(owned("o", rw.AcquireWrite)), s.take(owned("o", rw.AcquireRead))
	if l, err := rw.Downgrade(s.ctx, outer); !errors.Is(err, dlm.ErrInvalid) {
		s.Errorf("a downgrade of one of two handles: %v, %v", l, err)
	}
	s.release(outer)
	read := s.downgrade(a, inner)
	again := s.take(owned("o", rw.TryRead))
	if l, err := owned("o", rw.TryWrite)(s.ctx, ttl); !errors.Is(err, dlm.ErrInvalid) {
		s.Errorf("writing again after a downgrade: %v, %v", l, err)
	}
	s.release(s.take(s.readWrite(b).TryRead))
	s.release(read)
	s.refused("a writer while the owner holds a read lock", s.readWrite(b).TryWrite)
	s.release(again)
	s.free(b, "rw")
}
