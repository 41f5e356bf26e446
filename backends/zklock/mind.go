package zklock

import "time"

// mindPause is how often the minder looks.
const mindPause = 200 * time.Millisecond

// mind looks after what belongs to the session, until the backend is closed.
func (b *Backend) mind() {
	tick := time.NewTicker(min(mindPause, b.opts.SessionTimeout/16))
	defer tick.Stop()
	for {
		select {
		case <-b.closed:
			return
		case <-tick.C:
		}
		b.mu.Lock()
		now := time.Now()
		if now.Sub(b.minded) > max(b.primary.session.timeout/8, 2*mindPause) {
			b.stalled = now
		}
		b.minded = now
		b.removeIdleSlots(now)
		for _, sl := range b.slots {
			b.maintain(sl.session, now)
		}
		b.mu.Unlock()
	}
}

// maintain does the periodic work of one session. The mutex is held.
func (b *Backend) maintain(s *session, now time.Time) {
	switch {
	case s.over:
	case !s.downSince.IsZero() && now.Sub(s.downSince) > s.timeout:
		// A server that lost data never reports the expiry: it disconnects any
		// client that has seen a later transaction. All deadlines have passed by now.
		b.expired(s)
	case !s.up:
	case !s.maintaining:
		b.startJobs(s, now)
	case now.Sub(s.lastProgress) > max(s.timeout/5, time.Second):
		// The client detects a hung server only after two thirds of the timeout,
		// too late to keep the locks through another server.
		_ = s.wire.Close()
	}
}

// startJobs sends due requests in the background, so that a slow server is not
// mistaken for a pause of this process. The mutex is held.
func (b *Backend) startJobs(s *session, now time.Time) {
	jobs := b.due(s, now)
	if !jobs.any() {
		return
	}
	s.maintaining, s.lastProgress = true, now
	b.wg.Go(func() {
		jobs.do(b, s)
		b.mu.Lock()
		defer b.mu.Unlock()
		s.maintaining = false
	})
}

// jobs is what the minder has to do.
type jobs struct {
	beat  bool
	watch []*record
	token []int64
	tidy  []string
	until time.Time // when nothing more is to be watched
}

func (j *jobs) any() bool { return j.beat || len(j.watch) > 0 || len(j.tidy) > 0 }

// due finds out what is to be done. The mutex is held.
func (b *Backend) due(s *session, now time.Time) jobs {
	var j jobs
	used := false
	for r := range s.slot.records {
		if r.s != s || r.name == "" {
			continue
		}
		used = true
		if r.leaving || now.Sub(r.since) < mindPause {
			continue
		}
		// Most nodes have gone by now, without the request that this costs. The watch
		// serves the owner, be it a holder or a waiter, and whoever of our own waiters
		// stands behind it.
		if !s.watched(r) {
			j.watch, j.token = append(j.watch, r), append(j.token, r.token)
		}
	}
	n := len(s.proofs)
	j.until = now.Add(s.timeout / 8)
	j.beat = used && (n == 0 || now.Sub(s.proofs[n-1]) >= s.timeout/8)
	for key := range b.tidy {
		delete(b.tidy, key)
		if b.keys[key] == nil {
			j.tidy = append(j.tidy, key)
		}
	}
	return j
}

// do does it. What fails will be due again, or is done by others.
func (j *jobs) do(b *Backend, s *session) {
	if j.beat {
		_ = s.beat()
	}
	_ = inFlight(len(j.watch), func(i int) error {
		if time.Now().After(j.until) {
			return nil // many take long, and the next beat must not wait for them
		}
		return b.watchOwn(s, j.watch[i], j.token[i])
	})
	_ = inFlight(len(j.tidy), func(i int) error {
		// It is refused as long as the key has nodes.
		sent := time.Now()
		if err := s.conn.Delete(b.parent(j.tidy[i]), -1); err != nil && !refusal(err) {
			return err
		}
		b.proven(s, sent)
		return nil
	})
}
