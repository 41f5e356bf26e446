package state

import (
	"iter"
	"slices"

	"github.com/go-dlm/dlm/driver"
)

// maxSearch bounds the tickets that one deadlock search visits.
const maxSearch = 1000

// waitPath is a path in the wait-for graph, linked from its end.
type waitPath struct {
	ticket   *record
	previous *waitPath
}

func (p *waitPath) waits() (list []driver.DeadlockWait) {
	for ; p != nil; p = p.previous {
		list = append(list, driver.DeadlockWait{Owner: p.ticket.owner, Key: p.ticket.key.name})
	}
	slices.Reverse(list)
	return list
}

// findCycle returns a wait-for cycle in which start is the youngest ticket, or
// nil. It searches breadth first.
func (m *Machine) findCycle(start *record) []driver.DeadlockWait {
	if start.party == "" {
		return nil
	}
	paths := []*waitPath{{ticket: start}}
	visited := make(map[string]bool)
	for i := 0; i < len(paths); i++ {
		for party := range blockers(paths[i].ticket) {
			if party == start.party {
				return paths[i].waits()
			}
			tickets := m.parties[party]
			older := tickets[:tickets.rank(start, byID)]
			if len(older) == 0 || visited[party] {
				continue
			}
			if len(paths)+len(older) > maxSearch {
				return nil
			}
			visited[party] = true
			for _, t := range older {
				paths = append(paths, &waitPath{ticket: t, previous: paths[i]})
			}
		}
	}
	return nil
}

// blockers yields the parties that a ticket waits for, as package driver
// defines them.
func blockers(t *record) iter.Seq[string] {
	return func(yield func(string) bool) {
		if t.limit > 1 {
			return
		}
		for _, h := range t.key.holders {
			if h.mode == driver.Shared && t.mode == driver.Shared {
				break
			}
			if h.party != "" && h.party != t.party && !yield(h.party) {
				return
			}
		}
		if t.mode != driver.Shared {
			return
		}
		for _, w := range slices.Backward(t.key.writers[:t.key.writers.rank(t, byID)]) {
			if w.party != t.party {
				yield(w.party)
				return
			}
		}
	}
}
