package etcdlock

import (
	"fmt"
	"testing"

	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// There are no more names than tickets at one time, each is one entry's, and what the
// store has something else under is left alone.
func TestSlots(t *testing.T) {
	t.Parallel()
	b := offlineListener(t).b
	names := map[string]int{}
	enter := func(key string) *entry {
		e := b.newEntry(entryID{key, fmt.Sprint(len(b.entries))}, tickets.Kind{Limit: 1})
		if names[e.name]++; names[e.name] > 1 {
			t.Fatalf("%q is the name of two", e.name)
		}
		return e
	}
	leave := func(e *entry) {
		names[e.name]--
		b.drop(e)
		b.drop(e) // as an acquisition may
	}
	first := enter("k")
	for range 100 {
		second, third, other := enter("k"), enter("k"), enter("other")
		leave(second)
		leave(other)
		leave(third)
	}
	if len(names) != 4 {
		t.Errorf("%d names, want 4: %v", len(names), names)
	}
	occupied := enter("k")
	occupied.nameTaken = true
	b.drop(occupied)
	leave(enter("k"))
	leave(first)
	if len(b.slots)+len(b.dropping) != 0 {
		t.Errorf("left: %v, %v", b.slots, b.dropping)
	}
}

// A call in flight may still write under a dropped entry's name, and delete what it wrote.
func TestPinnedNameStaysReserved(t *testing.T) {
	b := offlineListener(t).b
	e := b.newEntry(entryID{"k", "o"}, tickets.Kind{Limit: 1})
	e.pins++
	b.drop(e)
	stored := ticket{Kind: e.Kind, key: "k", name: e.name, rev: 5, value: value{owner: "o"}}
	if b.newEntry(e.entryID, e.Kind).name == e.name || b.adopt(stored, 5) != nil {
		t.Error("the name is used again")
	}
	if b.unpin(e); b.adopt(stored, 5) == nil {
		t.Error("the name is still reserved")
	}
}
