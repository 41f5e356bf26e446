package memtable

import (
	"cmp"
	"iter"
	"math"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// partyIndex holds the records of one key that the deadlock search reads.
type partyIndex struct {
	readers *reader                   // the root of a tree
	writers set[*record, byFallingID] // live exclusive tickets that have a party
	runEnds set[*record, byFallingID] // the last of each run of writers with one party
}

func (k *keyIndex) partyIndex() *partyIndex {
	if k.parties == nil {
		k.parties = new(partyIndex)
	}
	return k.parties
}

// reader is the shared grants of one party on one key.
type reader struct {
	treeNode
	key    *partyIndex
	party  string
	grants set[*record, byID]
}

type byFallingBound struct{}

func (byFallingBound) compare(a, b *reader) int {
	return cmp.Or(cmp.Compare(b.bound, a.bound), cmp.Compare(a.token, b.token))
}

// putIn is put for a map of sets, which holds no empty ones.
func putIn[T any, O order[T]](sets map[string]*set[T, O], name string, v T, member bool) {
	s := sets[name]
	if s == nil {
		s = new(set[T, O])
		sets[name] = s
	}
	if s.put(v, member); s.size == 0 {
		delete(sets, name)
	}
}

// indexTicket is index for a live ticket that has a party.
func (t *Table) indexTicket(k *keyIndex, r *record, member bool) {
	if r.Mode == driver.Exclusive {
		k.partyIndex().putWriter(r, member)
	}
	putIn(t.parties, r.Party, r, member)
	for member && t.reading[r.Party] != nil && t.reading[r.Party].first().bound > r.ID {
		t.setBound(t.reading[r.Party].first(), r.ID)
	}
}

func (p *partyIndex) putWriter(w *record, member bool) {
	endsRun := func(w, next *record) bool { return next == nil || next.Party != w.Party }
	older, next := p.writers.after(w), p.writers.before(w)
	p.writers.put(w, member)
	p.runEnds.put(w, member && endsRun(w, next))
	if member {
		next = w
	}
	if older != nil {
		p.runEnds.put(older, endsRun(older, next))
	}
}

// indexReader is index for a shared grant that has a party.
func (t *Table) indexReader(k *keyIndex, r *record, member bool) {
	id := ownerKey{r.Key, r.Party}
	rd := t.readers[id]
	if rd == nil {
		rd = &reader{key: k.partyIndex(), party: r.Party}
		rd.bound, t.readers[id] = t.oldestTicket(r.Party), rd
	} else {
		t.link(rd, false)
	}
	if rd.grants.put(r, member); rd.grants.size == 0 {
		delete(t.readers, id)
		return
	}
	rd.token = rd.grants.first().ID
	t.link(rd, true)
}

// link adds a reader to the indexes of its key and its party, or removes it.
func (t *Table) link(rd *reader, member bool) {
	rd.key.readers = rd.key.readers.put(rd, member)
	putIn(t.reading, rd.party, rd, member)
}

func (t *Table) setBound(rd *reader, bound int64) {
	t.link(rd, false)
	rd.bound = bound
	t.link(rd, true)
}

// oldestTicket returns the ID of a party's first live ticket, or one above all IDs.
func (t *Table) oldestTicket(party string) int64 {
	if tickets := t.parties[party]; tickets != nil {
		return tickets.first().ID
	}
	return math.MaxInt64
}

// HolderParties implements [lockrules.WaitGraph]. It raises the bounds that it
// finds too low. Doing so whenever a ticket ends would visit all the party's keys.
func (t *Table) HolderParties(ticket *lockrules.Record, upTo int64) iter.Seq[string] {
	return func(yield func(string) bool) {
		k := t.key(ticket.Key)
		for h := range k.holders.all() {
			if h.Mode == driver.Shared {
				break
			}
			if t.oldestTicket(h.Party) <= upTo && !yield(h.Party) {
				return
			}
		}
		if k.parties == nil || ticket.Mode == driver.Shared {
			return
		}
		for rd := k.parties.readers.next(0, upTo); rd != nil; rd = k.parties.readers.next(rd.token, upTo) {
			if oldest := t.oldestTicket(rd.party); oldest > upTo {
				t.setBound(rd, oldest)
			} else if !yield(rd.party) {
				return
			}
		}
	}
}

// WriterAhead implements [lockrules.WaitGraph].
func (t *Table) WriterAhead(ticket *lockrules.Record) string {
	p := t.key(ticket.Key).parties
	if p == nil {
		return ""
	}
	w := p.writers.after(ticket)
	if w != nil && w.Party == ticket.Party {
		w = p.runEnds.after(w)
	}
	if w == nil {
		return ""
	}
	return w.Party
}

// PartyTickets implements [lockrules.WaitGraph].
func (t *Table) PartyTickets(party string, below int64) (list []*lockrules.Record) {
	tickets := t.parties[party]
	if tickets == nil {
		return nil
	}
	for r := range tickets.all() {
		if r.ID >= below || len(list) == lockrules.MaxSearch {
			break
		}
		list = append(list, t.current(r))
	}
	return list
}
