package verify

import (
	"slices"
	"sort"
)

// admits reports whether a key with these holders may be granted to next.
func admits(holders []*acquisition, next *acquisition) bool {
	switch next.kind {
	case KindPermit:
		return len(holders) < semaphoreCapacity
	case KindRead:
		return !slices.ContainsFunc(holders, func(a *acquisition) bool { return a.kind != KindRead })
	}
	return len(holders) == 0
}

// checkOverlap finds grants inside the validity windows of conflicting holders.
func (t *timeline) checkOverlap() CheckResult {
	c := CheckResult{Name: CheckOverlap, Status: Pass}
	for _, key := range t.keys {
		var holders []*acquisition
		for _, next := range t.grants[key] {
			if !next.used {
				continue
			}
			holders = slices.DeleteFunc(holders, func(a *acquisition) bool { return a.validTo <= next.returned })
			if !admits(holders, next) {
				c.report(Fail, "%s: granted to %v while held by %v", key, next, holders)
				c.culprits = append(c.culprits, next)
			}
			holders = append(holders, next)
		}
	}
	return c
}

// checkTokens finds tokens that repeat, or are below that of a grant that is known
// to be earlier. Concurrent readers and permits may return in any order.
func (t *timeline) checkTokens() CheckResult {
	if !t.features.Tokens {
		return CheckResult{Name: CheckTokens, Status: Skipped}
	}
	c := CheckResult{Name: CheckTokens, Status: Pass}
	for _, key := range t.keys {
		order := tokenOrder{byToken: map[int64]*acquisition{}}
		for _, next := range t.grants[key] {
			if earlier := order.highestBefore(next); earlier != nil && earlier.token >= next.token {
				c.report(Fail, "%s: %v follows %v", key, next, earlier)
				c.culprits = append(c.culprits, next)
			}
			order.add(next)
		}
	}
	return c
}

// tokenOrder tracks the grants of one key in the order of their return.
type tokenOrder struct {
	byToken map[int64]*acquisition
	peaks   []*acquisition // the grants that raised the highest token
	// The used grants with the highest tokens.
	holder, exclusive *acquisition
}

func (o *tokenOrder) add(a *acquisition) {
	o.byToken[a.token] = a
	if len(o.peaks) == 0 || a.token > o.peaks[len(o.peaks)-1].token {
		o.peaks = append(o.peaks, a)
	}
	if a.used {
		o.holder = higherToken(o.holder, a)
	}
	if a.used && a.kind.exclusive() {
		o.exclusive = higherToken(o.exclusive, a)
	}
}

// highestBefore returns the grant whose token that of next must exceed, or nil.
func (o *tokenOrder) highestBefore(next *acquisition) *acquisition {
	highest := o.byToken[next.token]
	if n := sort.Search(len(o.peaks), func(i int) bool { return o.peaks[i].returned >= next.called }); n > 0 {
		highest = higherToken(highest, o.peaks[n-1])
	}
	switch {
	case !next.used: // it may have been granted at any time during the call
		return highest
	case next.kind.exclusive():
		return higherToken(highest, o.holder)
	}
	return higherToken(highest, o.exclusive)
}

func higherToken(a, b *acquisition) *acquisition {
	if a == nil || b != nil && b.token > a.token {
		return b
	}
	return a
}

// checkFencing finds writes that the register accepted after a write of a later
// holder. The register compares tokens; this check compares the times of the grants.
func (t *timeline) checkFencing() CheckResult {
	c := CheckResult{Name: CheckFencing, Status: Pass}
	latest := map[string]*acquisition{}
	for _, e := range t.events(eventWrite) {
		writer := t.calls[e.callID()]
		if writer == nil || e.Outcome != outcomeOK {
			continue
		}
		if later := latest[e.Key]; later != nil && later.returned > writer.returned {
			c.report(Fail, "%s: a write of %v was accepted at %.4fs, after one of %v", e.Key, writer, e.At.Seconds(), later)
			c.culprits = append(c.culprits, writer)
		} else {
			latest[e.Key] = writer
		}
	}
	return c
}
