package drivertest

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// model is a sequential implementation of the contract of package driver. It numbers
// grants instead of predicting their tokens.
type model struct {
	now  time.Duration
	life time.Duration // of a ticket that is not refreshed
	next int           // number of the next grant or ticket
	keys map[string]*modelKey
}

type modelKey struct {
	grants []modelGrant // by rising number; none has expired
	queue  []modelTicket
}

type modelGrant struct {
	number    int
	owner     string
	mode      driver.Mode
	limit     int
	party     string
	expires   time.Duration
	confirmed bool // its owner knows of it
}

type modelTicket struct {
	number  int
	owner   string
	mode    driver.Mode
	limit   int
	party   string
	ttl     time.Duration
	expires time.Duration
}

// modelAnswer is what the model expects of a request.
type modelAnswer struct {
	granted  int  // the number of the grant, or 0
	limit    int  // the limit in force, if that is why it was refused
	position int  // the place in the queue
	invalid  bool // the owner holds the key in another mode
	deadlock bool
}

func newModel(life time.Duration) *model {
	return &model{life: life, next: 1, keys: make(map[string]*modelKey)}
}

// at returns a key's state after removing what has expired.
func (m *model) at(key string) *modelKey {
	k := m.keys[key]
	if k == nil {
		k = &modelKey{}
		m.keys[key] = k
	}
	k.grants = slices.DeleteFunc(k.grants, func(g modelGrant) bool { return g.expires <= m.now })
	// A ticket that has lapsed may come back to its place for as long again.
	k.queue = slices.DeleteFunc(k.queue, func(t modelTicket) bool { return t.expires+m.life <= m.now })
	return k
}

func (k *modelKey) grant(owner string) *modelGrant {
	for i := range k.grants {
		if k.grants[i].owner == owner {
			return &k.grants[i]
		}
	}
	return nil
}

func (k *modelKey) ticket(owner string) *modelTicket {
	for i := range k.queue {
		if k.queue[i].owner == owner {
			return &k.queue[i]
		}
	}
	return nil
}

// live lists the tickets that have not lapsed.
func (m *model) live(k *modelKey) []modelTicket {
	return slices.DeleteFunc(slices.Clone(k.queue), func(t modelTicket) bool { return t.expires <= m.now })
}

// limit is the limit in force for a new request of this owner, or 0.
func (m *model) limit(k *modelKey, owner string) int {
	for _, g := range k.grants {
		return g.limit
	}
	for _, t := range m.live(k) {
		if t.owner != owner {
			return t.limit
		}
	}
	return 0
}

// fits says whether another grant can be made beside those that there are.
func (k *modelKey) fits(mode driver.Mode, limit int) bool {
	readers, others := 0, 0
	for _, g := range k.grants {
		if g.mode == driver.Shared {
			readers++
		} else {
			others++
		}
	}
	if mode == driver.Shared {
		return others == 0
	}
	return readers == 0 && others < limit
}

// serve gives the key to those at the head of the queue. Only the caller's own
// grant is confirmed.
func (m *model) serve(k *modelKey, caller string) {
	for _, t := range m.live(k) {
		if !k.fits(t.mode, t.limit) {
			return
		}
		g := modelGrant{number: m.next, owner: t.owner, mode: t.mode, limit: t.limit, party: t.party, expires: m.now + t.ttl, confirmed: t.owner == caller}
		if !g.confirmed {
			g.expires = min(g.expires, t.expires)
		}
		m.next++
		k.grants = append(k.grants, g)
		k.queue = slices.DeleteFunc(k.queue, func(q modelTicket) bool { return q.owner == t.owner })
	}
}

func (m *model) acquire(req driver.Request) modelAnswer {
	k := m.at(req.Key)
	if g := k.grant(req.Owner); g != nil {
		if g.mode != req.Mode {
			return modelAnswer{invalid: true}
		}
		g.confirmed = true
		g.expires = max(g.expires, m.now+req.TTL)
		number := g.number
		m.serve(k, "")
		return modelAnswer{granted: number}
	}
	t, limit := k.ticket(req.Owner), req.Limit
	have := m.limit(k, req.Owner)
	if t != nil && t.limit > 1 && limit > 1 && have != limit {
		limit = t.limit // it may have been changed since the owner came
	}
	if have != 0 && have != limit {
		return modelAnswer{limit: have}
	}
	if t == nil {
		k.queue = append(k.queue, modelTicket{owner: req.Owner, number: m.next})
		m.next++
		t = &k.queue[len(k.queue)-1]
	}
	t.mode, t.limit, t.party, t.ttl, t.expires = req.Mode, limit, req.Party, req.TTL, m.now+m.life
	m.serve(k, req.Owner)
	if g := k.grant(req.Owner); g != nil {
		return modelAnswer{granted: g.number}
	}
	if !req.Enqueue {
		k.queue = slices.DeleteFunc(k.queue, func(t modelTicket) bool { return t.owner == req.Owner })
		return modelAnswer{}
	}
	if t = k.ticket(req.Owner); t.party != "" && m.leads(k, t, t, map[int]bool{}) {
		m.withdraw(req.Key, req.Owner)
		return modelAnswer{deadlock: true}
	}
	return modelAnswer{position: 1 + slices.IndexFunc(m.live(k), func(t modelTicket) bool { return t.owner == req.Owner })}
}

// resize changes the limit if it equals from, and then acquires.
func (m *model) resize(req driver.Request, from int) modelAnswer {
	k := m.at(req.Key)
	if k.grant(req.Owner) == nil && k.ticket(req.Owner) == nil && m.limit(k, "") == from {
		for i := range k.grants {
			k.grants[i].limit = req.Limit
		}
		for i := range k.queue {
			if k.queue[i].limit == from {
				k.queue[i].limit = req.Limit
			}
		}
	}
	return m.acquire(req)
}

// acquireAll returns the grants, or the reasons for refusal by request index.
func (m *model) acquireAll(reqs []driver.Request) (answers []modelAnswer, refused map[int]modelAnswer) {
	refused = make(map[int]modelAnswer)
	for i, req := range reqs {
		k := m.at(req.Key)
		m.serve(k, "")
		if g := k.grant(req.Owner); g != nil {
			if g.mode != req.Mode {
				refused[i] = modelAnswer{invalid: true}
			}
		} else if have := m.limit(k, req.Owner); have != 0 && have != req.Limit {
			refused[i] = modelAnswer{limit: have}
		} else if len(m.live(k)) > 0 || !k.fits(req.Mode, req.Limit) {
			refused[i] = modelAnswer{}
		}
	}
	if len(refused) == 0 {
		for _, req := range reqs {
			answers = append(answers, m.acquire(req))
		}
	}
	return answers, refused
}

// downgrade makes a grant a shared one.
func (m *model) downgrade(key, owner string, number int) bool {
	if !m.held(key, owner, number) {
		return false
	}
	k := m.at(key)
	k.grant(owner).mode = driver.Shared
	m.serve(k, "")
	return true
}

// leads reports whether a wait-for path leads from t to goal's party, using only
// tickets that are older than goal.
func (m *model) leads(k *modelKey, t, goal *modelTicket, been map[int]bool) bool {
	if been[t.number] || t.limit > 1 {
		return false
	}
	been[t.number] = true
	var parties []string
	for _, g := range k.grants {
		if g.party != "" && g.party != t.party && (g.mode == driver.Exclusive || t.mode == driver.Exclusive) {
			parties = append(parties, g.party)
		}
	}
	for _, before := range slices.Backward(m.live(k)) {
		if t.mode == driver.Shared && before.number < t.number && before.mode == driver.Exclusive && before.party != "" && before.party != t.party {
			parties = append(parties, before.party)
			break
		}
	}
	if slices.Contains(parties, goal.party) {
		return true
	}
	for key := range m.keys {
		other := m.at(key)
		for _, next := range m.live(other) {
			if slices.Contains(parties, next.party) && next.number < goal.number && m.leads(other, &next, goal, been) {
				return true
			}
		}
	}
	return false
}

// held says whether the owner has the grant with this number.
func (m *model) held(key, owner string, number int) bool {
	g := m.at(key).grant(owner)
	return g != nil && g.number == number
}

func (m *model) extend(key, owner string, number int, ttl time.Duration) bool {
	if !m.held(key, owner, number) {
		return false
	}
	g := m.at(key).grant(owner)
	g.confirmed = true
	g.expires = max(g.expires, m.now+ttl)
	return true
}

func (m *model) release(key, owner string, number int) bool {
	if !m.held(key, owner, number) {
		return false
	}
	m.withdraw(key, owner)
	return true
}

func (m *model) withdraw(key, owner string) {
	k := m.at(key)
	k.grants = slices.DeleteFunc(k.grants, func(g modelGrant) bool { return g.owner == owner })
	k.queue = slices.DeleteFunc(k.queue, func(t modelTicket) bool { return t.owner == owner })
	m.serve(k, "")
}

// force removes the grant with this number, or all if it is 0.
func (m *model) force(key string, number int) (removed []string) {
	k := m.at(key)
	k.grants = slices.DeleteFunc(k.grants, func(g modelGrant) bool {
		if number != 0 && g.number != number {
			return false
		}
		removed = append(removed, g.owner)
		return true
	})
	m.serve(k, "")
	return removed
}

// settled reports whether all grants of the key are confirmed. Until then, stores may
// list the head of the queue as a holder or as a waiter.
func (m *model) settled(key string) bool {
	k := m.at(key)
	for _, g := range k.grants {
		if !g.confirmed {
			return false
		}
	}
	t := m.live(k)
	return len(t) == 0 || !k.fits(t[0].mode, t[0].limit)
}

// doubt returns the time until which a real store may disagree with the model, or 0
// if it must agree now. It may disagree from early before an expiry until late after
// it, and while a lapsed ticket may still keep its position.
func (m *model) doubt(early, late time.Duration) time.Duration {
	var until time.Duration
	span := func(from, to time.Duration) {
		if from-early < m.now && m.now <= to+late {
			until = max(until, to+late+1)
		}
	}
	for _, k := range m.keys { // not through at, which removes what has just expired
		for _, g := range k.grants {
			span(g.expires, m.forgotten(g))
		}
		for _, t := range k.queue {
			span(t.expires, t.expires+m.life)
		}
	}
	return until
}

// forgotten returns when no store has anything left of a grant. A store that does not hand keys
// over has a ticket in place of an unconfirmed grant, and that ticket keeps its position for longer.
func (m *model) forgotten(g modelGrant) time.Duration {
	if g.confirmed {
		return g.expires
	}
	return g.expires + m.life
}

// nextExpiry returns when the next grant or ticket expires, or latest if that is earlier.
func (m *model) nextExpiry(latest time.Duration) time.Duration {
	for key := range m.keys {
		k := m.at(key)
		for _, g := range k.grants {
			latest = min(latest, g.expires)
		}
		for _, t := range m.live(k) {
			latest = min(latest, t.expires)
		}
	}
	return latest
}

// end is when the last of all grants and tickets is over.
func (m *model) end() time.Duration {
	end := m.now
	for _, k := range m.keys {
		for _, g := range k.grants {
			end = max(end, m.forgotten(g))
		}
		for _, t := range k.queue {
			end = max(end, t.expires+m.life)
		}
	}
	return end
}
