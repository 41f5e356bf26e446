package etcdlock

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// model simulates one lock on a server whose responses and events arrive late.
type model struct {
	*testing.T
	rnd   *rand.Rand
	l     *offline
	limit int
	lossy bool // events are dropped and repeated

	rev       int64
	live      []ticket
	entitled  map[int64]bool // tickets that hold the lock, or once did
	handle    func(*clientv3.WatchResponse)
	events    []*clientv3.WatchResponse
	responses []func()
}

func (m *model) watch(_, _ string, handle func(*clientv3.WatchResponse)) func() {
	m.handle, m.events = handle, []*clientv3.WatchResponse{watchCreated(m.rev)}
	return func() { m.handle, m.events = nil, nil }
}

// create adds a ticket under the first free name.
func (m *model) create(local bool) {
	m.rev++
	t := ticket{Kind: tickets.Kind{Limit: m.limit}, rev: m.rev}
	if m.limit == 1 && m.rnd.IntN(2) == 0 {
		t.Mode = driver.Shared
	}
	for slot := 0; t.name == "" || slices.ContainsFunc(m.live, func(other ticket) bool { return other.name == t.name }); slot++ {
		t.name = fmt.Sprint(slot)
	}
	m.live = append(m.live, t)
	if list := slices.Clone(m.live); local {
		m.responses = append(m.responses, func() { addWaiter(m.l, list) })
	}
}

// remove deletes up to n tickets in one revision.
func (m *model) remove(n int) {
	m.rev++
	var names []string
	for range min(n, len(m.live)) {
		i := m.rnd.IntN(len(m.live)) * m.rnd.IntN(2)
		names, m.live = append(names, m.live[i].name), slices.Delete(m.live, i, i+1)
	}
	if m.handle != nil && (!m.lossy || m.rnd.IntN(10) > 0) {
		m.events = append(m.events, deletion(m.rev, names...))
	}
}

// deliver passes on the oldest event or a random response, and starts reloads.
func (m *model) deliver() {
	if len(m.events) > 0 && m.rnd.IntN(2) == 0 {
		r := m.events[0]
		if m.events = m.events[1:]; m.lossy && m.rnd.IntN(5) == 0 {
			m.events = append(m.events, r)
		}
		m.handle(r)
	} else if len(m.responses) > 0 {
		i := m.rnd.IntN(len(m.responses))
		m.responses[i]()
		m.responses = slices.Delete(m.responses, i, i+1)
	}
	for t := range m.l.reloads {
		list, rev := slices.Clone(m.live), m.rev
		m.responses = append(m.responses, func() {
			t.loadSnapshot(list, rev)
			t.advance()
		})
	}
	clear(m.l.reloads)
}

func (m *model) check() {
	settled := !m.lossy && len(m.events)+len(m.responses) == 0
	for _, t := range m.live[:tickets.Holders(m.live)] {
		m.entitled[t.rev] = true
		if e := m.l.b.entries[entryID{"k", fmt.Sprint(t.rev)}]; settled && e != nil && !e.granted {
			m.Fatalf("ticket %d holds the lock, but was not granted", t.rev)
		}
	}
	for _, e := range m.l.events {
		live := slices.ContainsFunc(m.live, func(t ticket) bool { return fmt.Sprint(t.rev) == e.Lease.Owner })
		if e.Kind == driver.EventGrant && !m.entitled[e.Ticket] && (live || !m.lossy) || e.Kind != driver.EventGrant && live {
			m.Fatalf("revision %d: wrong event %+v for queue %+v", m.rev, e, m.live)
		}
	}
	m.l.events = nil
}

// Waiters are granted when they reach the front and never earlier, in any order of
// responses and events.
func TestGrantsMatchModel(t *testing.T) {
	for seed := range 60 {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := &model{
				T: t, rnd: rand.New(rand.NewPCG(uint64(seed), 0)), l: offlineListener(t),
				limit: 1 + seed%5, lossy: seed%4 == 3, entitled: map[int64]bool{},
			}
			m.l.watch = m.watch
			for step := range 2000 {
				switch p := m.rnd.IntN(10); {
				case p < 3 && len(m.live) < 5+seed%3*10:
					m.create(p < 2)
				case p < 5:
					m.remove(1 + m.rnd.IntN(10)/8)
				default:
					m.deliver()
				}
				m.l.sweep(time.Now().Add(time.Duration(step+1) * time.Hour))
				m.check()
			}
		})
	}
}
