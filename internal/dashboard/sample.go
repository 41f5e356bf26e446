package dashboard

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
)

const (
	sampleInterval = time.Second
	maxKeys        = 20_000 // in one sample
	maxHistory     = 50_000 // ended grants of all keys
	// linger outlasts the minute between a background tab's timers.
	linger = 90 * time.Second
	// Prefixes get their own pollers only if the store has more than maxKeys.
	maxPrefixPollers = 32
	prefixLinger     = 5 * time.Second
)

// sample is one listing of the store, with the history of earlier ones. It is immutable.
type sample struct {
	started, at time.Time
	keys        []keyState // by key
	truncated   bool
	history     []endedGrant // oldest first
}

type keyState struct {
	driver.KeyInfo
	// heldSince is fixed when the oldest grant is first seen. Sorting by Held
	// would shuffle the rows, as keys are not read at the same instant.
	heldSince time.Time
}

// endedGrant is a grant that one sample had and the next did not.
type endedGrant struct {
	key              string
	limit            int
	holder           driver.HolderInfo
	lastSeen, goneBy time.Time
}

// from returns the keys that are not before key.
func (s sample) from(key string) []keyState {
	return s.keys[sort.Search(len(s.keys), func(i int) bool { return s.keys[i].Key >= key }):]
}

func (s sample) under(prefix string) []keyState {
	rest := s.from(prefix)
	return rest[:sort.Search(len(rest), func(i int) bool { return !strings.HasPrefix(rest[i].Key, prefix) })]
}

// find returns the zero state for a key that is not in the sample.
func (s sample) find(key string) keyState {
	if rest := s.from(key); len(rest) > 0 && rest[0].Key == key {
		return rest[0]
	}
	return keyState{}
}

// covers reports whether the listing got past all keys with the prefix.
func (s sample) covers(prefix string) bool {
	return !s.truncated || len(s.under(prefix)) < len(s.from(prefix))
}

// next returns the sample that follows s. infos may have one more than maxKeys.
func (s sample) next(infos []driver.KeyInfo, now time.Time) sample {
	next := sample{started: s.started, at: now, truncated: len(infos) > maxKeys, keys: make([]keyState, min(len(infos), maxKeys))}
	if s.started.IsZero() {
		next.started = now
	}
	for i := range next.keys {
		next.keys[i] = keyState{infos[i], s.heldSince(infos[i], now)}
	}
	// Readers of s never look beyond its length, so appending in place is safe.
	history := append(s.history, s.endedBy(next)...)
	next.history = history[max(len(history)-maxHistory, 0):]
	return next
}

func (s sample) heldSince(info driver.KeyInfo, now time.Time) time.Time {
	if len(info.Holders) == 0 {
		return now
	}
	if old := s.find(info.Key); len(old.Holders) > 0 && old.Holders[0].Token == info.Holders[0].Token {
		return old.heldSince
	}
	return now.Add(-info.Holders[0].Held)
}

func (s sample) endedBy(next sample) (ended []endedGrant) {
	for _, old := range s.keys {
		if next.truncated && len(next.from(old.Key)) == 0 {
			break
		}
		current := next.find(old.Key).Holders
		for _, h := range old.Holders {
			if !slices.ContainsFunc(current, func(c driver.HolderInfo) bool { return c.Token == h.Token }) {
				ended = append(ended, endedGrant{old.Key, old.Limit, h, s.at, next.at})
			}
		}
	}
	return ended
}

func (d *Dashboard) newSampler(prefix string, linger time.Duration) *poller[sample] {
	return &poller[sample]{interval: sampleInterval, linger: linger, read: func(ctx context.Context, previous sample) (sample, error) {
		inspector, ok := driver.As[driver.Inspector](d.cfg.Backend)
		if !ok {
			return sample{}, errors.New("this store cannot list its locks")
		}
		infos, err := inspector.List(ctx, prefix, "", maxKeys+1)
		if err != nil {
			return sample{}, err
		}
		return previous.next(infos, time.Now()), nil
	}}
}

// narrow returns all if it covers the prefix, and otherwise a reading of just that prefix.
func (d *Dashboard) narrow(ctx context.Context, all reading[sample], prefix string) reading[sample] {
	if prefix == "" || all.value.covers(prefix) {
		return all
	}
	run, err := d.startPrefix(prefix)
	if err != nil {
		return reading[sample]{err: err}
	}
	return run.await(ctx)
}

var errTooManyPrefixes = fmt.Errorf("the store has over %d keys, and %d prefixes are already being sampled", maxKeys, maxPrefixPollers)

func (d *Dashboard) startPrefix(prefix string) (*pollRun[sample], error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.prefixes, func(_ string, p *poller[sample]) bool { return p.idle() })
	if d.prefixes[prefix] == nil {
		if len(d.prefixes) >= maxPrefixPollers {
			return nil, errTooManyPrefixes
		}
		d.prefixes[prefix] = d.newSampler(prefix, prefixLinger)
	}
	return d.prefixes[prefix].start(&d.tasks), nil
}
