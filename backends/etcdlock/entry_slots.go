package etcdlock

const noSlot = -1

// slots numbers a backend's tickets of one lock. Numbers are reused, so the lock
// has no more names than it had tickets at one time.
type slots struct {
	free       []int
	next, used int
}

// takeSlot reserves a number. The mutex is held.
func (b *Backend) takeSlot(key string) (slot int) {
	s := b.slots[key]
	if s == nil {
		s = &slots{}
		b.slots[key] = s
	}
	s.used++
	if last := len(s.free) - 1; last >= 0 {
		slot, s.free = s.free[last], s.free[:last]
		return slot
	}
	s.next++
	return s.next - 1
}

// freeName ends a dropped entry's claim to its name. The mutex is held.
func (b *Backend) freeName(e *entry) {
	name := ownedName{e.name, e.owner}
	if b.dropping[name]--; b.dropping[name] == 0 {
		delete(b.dropping, name)
	}
	if e.slot == noSlot {
		return
	}
	s := b.slots[e.key]
	if !e.nameTaken {
		s.free = append(s.free, e.slot)
	}
	if s.used--; s.used == 0 {
		delete(b.slots, e.key)
	}
}
