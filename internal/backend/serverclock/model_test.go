package serverclock

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

// The model has a server's clock, leases whose holders are cut off as soon as they are written,
// and a rival that asks about all leases in each request. A renewal is one more such lease.
// Times are durations since the start, on the true clock that holders and rival share.

var epoch = time.Unix(1_800_000_000, 0)

// change is a step of the server's clock, and its rate error in thousandths from then on.
type change struct {
	at, step time.Duration
	permille int64
}

type request struct{ sent, served, arrived time.Duration }

type grant struct{ written, ttl time.Duration }

func (g grant) deadline() time.Duration { return lease.Term{Sent: g.written, TTL: g.ttl}.Deadline() }

type world struct {
	changes  []change // in order
	requests []request
	grants   []grant
}

// moved returns how much the server's clock has gained and lost in total.
func (w *world) moved(now time.Duration) (gained, lost time.Duration) {
	for i, c := range w.changes {
		if c.at > now {
			break
		}
		end := now
		if i+1 < len(w.changes) {
			end = min(now, w.changes[i+1].at)
		}
		slewed := (end - c.at) / 1000 * time.Duration(c.permille)
		gained += max(c.step, 0) + max(slewed, 0)
		lost -= min(c.step, 0) + min(slewed, 0)
	}
	return gained, lost
}

func (w *world) serverTime(now time.Duration) time.Time {
	gained, lost := w.moved(now)
	return epoch.Add(now + gained - lost)
}

// poll adds requests that take no time.
func (w *world) poll(from, to, interval time.Duration) {
	for at := from; at <= to; at += interval {
		w.requests = append(w.requests, request{at, at, at})
	}
}

// verdict is what one request finds out about one grant.
type verdict struct {
	request
	grant
	ended    bool          // by a script
	oldEnded bool          // by a function that reads only three values of the bound
	left     time.Duration // at the arrival, as driver/cas judges it
}

// run passes the requests to a Clock in the order of events, and returns all verdicts.
func (w *world) run() (verdicts []verdict) {
	type event struct {
		at time.Duration
		do func()
	}
	var clock Clock
	var events []event
	var expiries []time.Time
	for _, g := range w.grants {
		expiries = append(expiries, w.serverTime(g.written).Add(g.ttl))
	}
	for _, r := range w.requests {
		var sent wireBound
		send := func() { sent = decode(clock.bound(r.sent)) }
		receive := func() {
			now := w.serverTime(r.served)
			clock.observe(newReading(r.sent, r.arrived, now))
			after := clock.bound(r.arrived)
			for i, g := range w.grants {
				if g.written > r.served {
					continue
				}
				verdicts = append(verdicts, verdict{
					request: r, grant: g,
					ended:    sent.ended(now, expiries[i], g.ttl),
					oldEnded: sent[:min(3, len(sent))].ended(now, expiries[i], g.ttl),
					left:     max(after.Remaining(expiries[i], g.ttl), expiries[i].Sub(now)),
				})
			}
		}
		events = append(events, event{r.sent, send}, event{r.arrived, receive})
	}
	slices.SortStableFunc(events, func(a, b event) int { return cmp.Compare(a.at, b.at) })
	for _, e := range events {
		e.do()
	}
	return verdicts
}

// profile is a family of random worlds.
type profile struct {
	gains, falls bool
	// gap is the longest time between two requests, and delay the longest time each way.
	gap, delay time.Duration
	// troughDelay is the delay of the request that the rival makes after each fall.
	troughDelay time.Duration
}

func (p profile) world(seed uint64) *world {
	const length = 2 * time.Minute
	random := rand.New(rand.NewPCG(seed, 0))
	upTo := func(d time.Duration) time.Duration {
		return time.Duration(random.Int64N(d.Milliseconds()+1)) * time.Millisecond
	}
	w := &world{}
	ask := func(at, delay time.Duration) (arrived time.Duration) {
		served := at + upTo(delay)
		arrived = served + upTo(delay)
		w.requests = append(w.requests, request{at, served, arrived})
		return arrived
	}
	running := ask(0, p.delay) + time.Millisecond
	for at := running; at < 2*length; at += upTo(p.gap) {
		ask(at, p.delay)
	}
	for at := running; p.gains && at < length; at += time.Millisecond {
		c := change{at: at, permille: []int64{0, 1, 83, 100, random.Int64N(100)}[random.IntN(5)]}
		c.step = upTo([]time.Duration{0, 0, 200 * time.Millisecond, time.Minute, 24 * time.Hour}[random.IntN(5)])
		at += upTo(30 * time.Second)
		if p.falls && random.IntN(2) == 0 {
			w.changes = append(w.changes, change{c.at, -c.step, -c.permille}, change{at: at})
			at = ask(at, p.troughDelay)
		} else {
			w.changes = append(w.changes, c)
		}
	}
	for range 12 {
		w.grants = append(w.grants, grant{running + upTo(length), 100*time.Millisecond + upTo(time.Minute>>random.IntN(4))})
	}
	return w
}

// checkSafety asserts that no lease ends before its holder's deadline, by more than the part
// of a fall that one round trip can hide.
func (p profile) checkSafety(t *testing.T, seed uint64, v verdict) {
	end := v.written + v.ttl - v.ttl/500 - 2*p.troughDelay
	if (v.ended || v.oldEnded) && v.served < end {
		t.Fatalf("seed %d: a script ends the lease %v early: %+v", seed, end-v.served, v)
	}
	if v.arrived+v.left < end {
		t.Fatalf("seed %d: a client ends the lease %v early: %+v", seed, end-v.arrived-v.left, v)
	}
}

// freeBy returns when a lease must have ended, if the clock loses no time after it is written.
func (p profile) freeBy(w *world, g grant) time.Duration {
	roundTrip := 2 * p.delay
	if !p.gains {
		return g.written + g.ttl + roundTrip
	}
	// The rival's first reading of the clock that no response from before the write can follow.
	read := time.Hour
	for _, r := range w.requests {
		if r.sent > g.written+roundTrip {
			read = min(read, r.arrived)
		}
	}
	return read + g.ttl + g.ttl/4 + roundTrip + 100*time.Millisecond
}

func (p profile) check(t *testing.T) {
	overdue := 0
	for seed := range uint64(30) {
		w := p.world(seed)
		freeBy := make(map[grant]time.Duration)
		for _, g := range w.grants {
			_, lostBefore := w.moved(g.written)
			freeBy[g] = p.freeBy(w, g) - lostBefore
		}
		for _, v := range w.run() {
			p.checkSafety(t, seed, v)
			if _, lost := w.moved(v.arrived); v.sent < freeBy[v.grant]+lost {
				continue
			}
			overdue++
			if !v.ended || v.left > 0 {
				t.Fatalf("seed %d: the lease has not ended: %+v", seed, v)
			}
		}
	}
	if overdue == 0 {
		t.Error("no request came after a lease's end")
	}
}

func TestModel(t *testing.T) {
	gaps := map[string]time.Duration{"busy": time.Second, "occasional": 10 * time.Second, "idle": 100 * time.Second}
	delays := map[string]time.Duration{"fast": 2 * time.Millisecond, "slow": 3 * time.Second}
	for rival, gap := range gaps {
		for responses, delay := range delays {
			for clock, p := range map[string]profile{
				"steady":                 {},
				"gains":                  {gains: true},
				"falls":                  {gains: true, falls: true},
				"falls, read with delay": {gains: true, falls: true, troughDelay: delay},
			} {
				p.gap, p.delay = gap, delay
				t.Run(clock+"/"+rival+"/"+responses, p.check)
			}
		}
	}
}

func TestCorrections(t *testing.T) {
	const s, written = time.Second, time.Minute
	corrected := []change{{at: s, step: time.Hour}}
	for at := 5 * s; at < 2*time.Minute; at += 4 * s {
		corrected = append(corrected, change{at: at, step: s / 5})
	}
	for name, tt := range map[string]struct {
		changes   []change
		ttl, late time.Duration
	}{
		"behind and corrected":           {[]change{{at: written - s, step: -35 * s}, {at: written + s, step: 35 * s}}, 30 * s, 0},
		"slewed":                         {[]change{{permille: 83}}, 30 * s, 30*s/4/12 + resolution},
		"small steps after a large step": {corrected, 6 * s, 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := world{changes: tt.changes, grants: []grant{{written, tt.ttl}}}
			w.poll(0, 2*time.Minute, s/20)
			for _, v := range w.run() {
				if v.ended && v.served < v.deadline() || !v.ended && v.sent >= written+tt.ttl+tt.late {
					t.Fatalf("after %v, ended is %v", v.served-written, v.ended)
				}
			}
		})
	}
}

// Each case has two worlds in which the rival receives the same responses at the same times.
// In one the holder is within its deadline. In the other the clock is steady and the lease is
// over. So a rule that refuses the rival in the first also keeps a free key from it.
func TestUnseenGainLooksLikeExpiry(t *testing.T) {
	const s, ttl = time.Second, 30 * time.Second
	for name, tt := range map[string]struct {
		held, free world
		requests   []time.Duration
	}{
		"a fall and its correction while the rival is idle": {
			held:     world{changes: []change{{at: 99 * s, step: -35 * s}, {at: 101 * s, step: 35 * s}}, grants: []grant{{100 * s, ttl}}},
			free:     world{grants: []grant{{65 * s, ttl}}},
			requests: []time.Duration{0, 98 * s, 102 * s},
		},
		"a step before the rival starts": {
			held:     world{changes: []change{{step: -35 * s}, {at: 101 * s, step: 35 * s}}, grants: []grant{{100 * s, ttl}}},
			free:     world{grants: []grant{{65 * s, ttl}}},
			requests: []time.Duration{102 * s},
		},
		"slewing before the rival starts": {
			held:     world{changes: []change{{at: 100 * s, step: -2 * s, permille: 80}, {at: 125 * s}}, grants: []grant{{100 * s, ttl}}},
			free:     world{grants: []grant{{98 * s, ttl}}},
			requests: []time.Duration{128 * s},
		},
	} {
		t.Run(name, func(t *testing.T) {
			play := func(w world) (seen []time.Time, last verdict) {
				for _, at := range tt.requests {
					w.poll(at, at, s)
					seen = append(seen, w.serverTime(at))
				}
				verdicts := w.run()
				return append(seen, w.serverTime(w.grants[0].written)), verdicts[len(verdicts)-1]
			}
			seenIfHeld, held := play(tt.held)
			seenIfFree, free := play(tt.free)
			if !slices.EqualFunc(seenIfHeld, seenIfFree, time.Time.Equal) {
				t.Fatalf("the rival can tell %v from %v", seenIfHeld, seenIfFree)
			}
			if held.served >= held.deadline() || free.served < free.written+ttl {
				t.Fatalf("the same result is right for %+v and %+v", held, free)
			}
			if !free.ended {
				t.Error("a single attempt does not get the free key")
			}
		})
	}
}
