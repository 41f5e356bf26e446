package lockrules

import (
	"iter"
	"slices"

	"github.com/go-dlm/dlm/driver"
)

// MaxSearch bounds the tickets that one deadlock search visits.
const MaxSearch = 1000

// breakDeadlock removes and refuses a ticket that is the youngest of a wait-for cycle.
func (s *Step) breakDeadlock(t *Record) error {
	if t.Party == "" {
		return nil
	}
	cycle := findCycle(s.Table, t)
	if cycle == nil {
		return nil
	}
	s.Table.Delete(t)
	s.Serve(t.Key)
	return &driver.DeadlockError{Circle: cycle}
}

// waitPath is a path in the wait-for graph, linked from its end.
type waitPath struct {
	ticket   *Record
	previous *waitPath
}

func (p *waitPath) waits() (list []driver.DeadlockWait) {
	for ; p != nil; p = p.previous {
		list = append(list, driver.DeadlockWait{Owner: p.ticket.Owner, Key: p.ticket.Key})
	}
	slices.Reverse(list)
	return list
}

// findCycle searches breadth first for a path over older tickets from start back to its party.
func findCycle(g WaitGraph, start *Record) []driver.DeadlockWait {
	paths := []*waitPath{{ticket: start}}
	visited := make(map[string]bool)
	s := search{graph: g, start: start, scanned: make(map[conflict]bool)}
	for i := 0; i < len(paths); i++ {
		for party := range s.blockers(paths[i].ticket) {
			if party == start.Party {
				return paths[i].waits()
			}
			if visited[party] {
				continue
			}
			visited[party] = true
			for _, t := range g.PartyTickets(party, start.ID) {
				paths = append(paths, &waitPath{ticket: t, previous: paths[i]})
			}
			if len(paths) > MaxSearch {
				return nil
			}
		}
	}
	return nil
}

// conflict stands for the grants of a key that conflict with a mode.
type conflict struct {
	key  string
	mode driver.Mode
}

// search is the state of one findCycle.
type search struct {
	graph   WaitGraph
	start   *Record
	scanned map[conflict]bool // all of their parties have been visited
}

// blockers yields the parties that a ticket waits for, as package driver defines
// them. It may omit those that cannot extend the search.
func (s *search) blockers(t *Record) iter.Seq[string] {
	return func(yield func(string) bool) {
		if t.Limit > 1 {
			return
		}
		if c := (conflict{t.Key, t.Mode}); !s.scanned[c] {
			s.scanned[c] = t != s.start // its scan skips the party that ends the search
			for party := range s.graph.HolderParties(t, s.start.ID) {
				if party != t.Party && !yield(party) {
					return
				}
			}
		}
		if t.Mode == driver.Shared {
			if party := s.graph.WriterAhead(t); party != "" {
				yield(party)
			}
		}
	}
}
