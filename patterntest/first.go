package patterntest

import (
	"context"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

var firstCases = []testCase{
	{"TriedOnce", triedOnce},
}

func firsts(t *testing.T, cfg *Config) { runCases(t, cfg, firstCases) }

// triedOnce checks that a single attempt gets a key that was never used.
func triedOnce(s *stage) {
	c := s.open(nil)
	props := c.Properties()
	var all []interface{ Release(context.Context) error }
	try := func(what string, a acquire) {
		s.Helper()
		l, err := a(s.ctx, ttl)
		if err != nil {
			s.Fatalf("%s: %v", what, err)
		}
		all = append(all, l)
	}
	try("a lock", tryKey(c, "lock"))
	try("a lock of an owner", owned("o", tryKey(c, "owned")))
	try("re-entry", owned("o", tryKey(c, "owned")))
	if props.SharedMode {
		for what, a := range map[string]func(*dlm.ReadWriteLock) acquire{
			"read":  func(rw *dlm.ReadWriteLock) acquire { return rw.TryRead },
			"write": func(rw *dlm.ReadWriteLock) acquire { return rw.TryWrite },
		} {
			rw, err := dlm.NewReadWriteLock(c.OptionsManager, what)
			if err != nil {
				s.Fatal(err)
			}
			try(what, a(rw))
		}
	}
	if props.Permits {
		sem, err := dlm.NewDistributedSemaphore(c.OptionsManager, "permits", 2)
		if err != nil {
			s.Fatal(err)
		}
		try("a permit", sem.TryAcquire)
		try("the second permit", sem.TryAcquire)
	}
	several, err := dlm.TryMulti(s.ctx, c.OptionsManager, []string{"x", "z", "y"}, ttl)
	if err != nil {
		s.Fatalf("several keys: %v", err)
	}
	all = append(all, several)
	if n := len(c.failed) + len(c.waits); n > 0 {
		s.Errorf("%d attempts failed or waited", n)
	}

	elected := make(chan won, 1)
	leader := (&poll{s: s}).node(0, time.Minute, elected, nil)
	next(s, "an election", elected)
	if n := len(leader.client.failed) + len(leader.client.waits); n > 0 {
		s.Errorf("elected after %d attempts that failed or waited", n)
	}
	s.release(all...)
}
