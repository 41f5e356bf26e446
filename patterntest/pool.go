package patterntest

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/sharing"
)

var poolCases = []testCase{
	{"EachItemHasOneHolder", eachItemHasOneHolder},
	{"CallersInOrder", poolCallersInOrder},
	{"WaiterDelaysOnlyItsItems", waiterDelaysOnlyItsItems},
}

func pools(t *testing.T, cfg *Config) {
	runCases(t, cfg, poolCases)
	runIfSupported(t, cfg, []testCase{{"SeveralItems", severalItems}}, (*stage).inspects)
}

// anyOf returns the acquisition of one of these items of the pool "pool".
func anyOf(c *client, opts *dlm.AcquireOptions, items ...string) acquire {
	return func(ctx context.Context, ttl time.Duration) (*dlm.Lock, error) {
		_, lock, err := dlm.AcquireAny(ctx, c.OptionsManager, "pool", items, ttl, opts)
		return lock, err
	}
}

// eachItemHasOneHolder has more callers than items take turns.
func eachItemHasOneHolder(s *stage) {
	const callers, turns = 4, 2
	var (
		mu     sync.Mutex
		held   = map[string]bool{}
		tokens = map[string]int64{}
	)
	enter := func(l *dlm.Lock) {
		mu.Lock()
		defer mu.Unlock()
		if held[l.Key] || l.Token <= tokens[l.Key] {
			s.Errorf("got %v; held: %v, last token: %d", l, held[l.Key], tokens[l.Key])
		}
		held[l.Key], tokens[l.Key] = true, l.Token
	}
	leave := func(l *dlm.Lock) {
		mu.Lock()
		defer mu.Unlock()
		held[l.Key] = false
	}
	var done sync.WaitGroup
	for range callers {
		take := anyOf(s.open(nil), nil, "a", "b")
		done.Go(func() {
			for range turns {
				l, err := take(s.ctx, ttl)
				if err == nil {
					enter(l)
					time.Sleep(10 * time.Millisecond)
					leave(l)
					err = l.Release(s.ctx)
				}
				if err != nil {
					s.Error(err)
					return
				}
			}
		})
	}
	done.Wait()
	s.unsure = !s.virtual // AcquireAny does not report a withdrawal that continues in the background
	s.free(s.open(nil), sharing.QueueKey("pool", []string{"a", "b"}), "pool/a", "pool/b")
}

// poolCallersInOrder checks that waiters get the items in order of arrival, whichever
// item becomes free, and that an item whose key is held is out of service.
func poolCallersInOrder(s *stage) {
	items := []string{"a", "b", "c"}
	c := s.open(nil)
	repair := s.take(func(ctx context.Context, ttl time.Duration) (*dlm.Lock, error) { return c.TryLock(ctx, "pool/a", ttl) })
	b, last := s.take(anyOf(c, nil, items...)), s.take(anyOf(c, nil, items...))
	if b.Key != "pool/b" || last.Key != "pool/c" {
		s.Fatalf("got %q and %q, want the free items in the order of the list", b.Key, last.Key)
	}
	s.refused("a try of a full pool", anyOf(c, &dlm.AcquireOptions{NoWait: true}, items...))

	front, behind := s.open(nil), s.open(nil)
	first := s.wait(front, anyOf(front, nil, items...))
	second := s.wait(behind, anyOf(behind, nil, "c", "b", "a"))
	s.release(last)
	if l := await(s, "the first waiter", first); l.Key != "pool/c" {
		s.Errorf("the first waiter got %q, want pool/c", l.Key)
	}
	still(s, "the second waiter", second)
	s.release(repair)
	nextWithin(s, s.poll, "the second waiter", second.done) // it may poll for its turn, and for the item
	if l := await(s, "the second waiter", second); l.Key != "pool/a" {
		s.Errorf("the second waiter got %q, want pool/a", l.Key)
	}
}

// waiterDelaysOnlyItsItems has callers with disjoint and overlapping lists pass a waiter.
func waiterDelaysOnlyItsItems(s *stage) {
	c, other := s.open(nil), s.open(nil)
	a := s.take(anyOf(c, nil, "a"))
	first := s.wait(other, anyOf(other, nil, "a"))
	b := s.take(anyOf(c, nil, "b", "c"))
	s.take(anyOf(c, nil, "a", "c"))
	second := s.wait(c, anyOf(c, nil, "a", "b"))
	s.release(b)
	await(s, "the waiter for a or b", second)
	s.release(a)
	await(s, "the waiter for a", first)
}

// severalItems checks that a caller which has one of its two items yields it to an earlier
// caller, and then gets both.
func severalItems(s *stage) {
	c, rival := s.open(nil), s.open(nil)
	b := s.take(anyOf(rival, nil, "b"))
	both := queue(s, c, func(ctx context.Context) (*dlm.MultiLock, error) {
		_, lock, err := dlm.AcquireItems(ctx, c.OptionsManager, "pool", []string{"a", "b"}, 2, ttl, nil)
		return lock, err
	})
	for c.got.Load() < 2 && s.ctx.Err() == nil { // its turn, and the item a
		time.Sleep(time.Millisecond)
	}
	earlier := &dlm.AcquireOptions{Label: sharing.Rank(time.Unix(1, 0), 0) + sharing.ItemRole("a")}
	a := s.take(func(ctx context.Context, ttl time.Duration) (*dlm.Lock, error) {
		return rival.Acquire(ctx, "pool/a", ttl, earlier)
	})
	s.release(b)
	still(s, "the caller of two items", both)
	s.release(a)
	lock := await(s, "the caller of two items", both)
	if lock.Token(a.Key) <= a.Token || lock.Token(b.Key) <= b.Token {
		s.Errorf("got %v after %v and %v", lock.Locks(), a, b)
	}
	s.release(lock)
}
