package dlm

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
)

// poolBatchGrowth is the size of a search's first batch of reads, and the factor by which
// each further batch is larger. A search of an idle pool is cheap, and that of a full one
// takes four round trips.
const poolBatchGrowth = 4

// poolPlenty is how many spare items in its sample let the caller at the front of a queue
// admit the next one early. That saves one of the three round trips of a turn.
const poolPlenty = 2

// poolSearch says where to look for free items.
type poolSearch struct {
	items []string // in order of preference
	batch int      // how many of them to read first
	leave int      // how many free items must be left for the callers in the queue
	// passTurn, unless it is nil, is called before the last try if poolPlenty other items are free.
	passTurn func()
}

// takeFree takes p.count items without waiting. If too few are free, it holds none and
// returns false. A reading can be stale, so it only selects the items to try.
func (p *poolRequest) takeFree(ctx context.Context, s poolSearch) (bool, error) {
	unread := s.items
	var free []string
	for len(p.held) < p.count {
		needed := p.count - len(p.held) + s.leave
		if len(free)+len(unread) < needed || s.leave > 0 && !p.readable {
			p.release(ctx, p.heldItems())
			return false, nil
		}
		if len(free) < needed {
			n := min(s.batch, len(unread))
			if p.lister() != nil {
				n = len(unread) // a listing covers them all
			}
			free = append(free, p.maybeFree(ctx, unread[:n])...)
			unread = unread[n:]
			s.batch = n * poolBatchGrowth
			continue
		}
		item := free[0]
		free = free[1:]
		if s.passTurn != nil && p.readable && needed == 1 && len(free) >= poolPlenty {
			s.passTurn()
		}
		lock, err := p.acquireItem(ctx, item, "", true)
		switch {
		case err == nil:
			p.held[item] = lock
		case !errors.Is(err, ErrHeld):
			return false, err
		case p.readable:
			// Another caller was faster. In the same order, they would collide on every item.
			unread = shuffled(slices.Concat(free, unread))
			free = nil
			s.batch = poolBatchGrowth
		}
	}
	return true, nil
}

// maybeFree returns the items that are not known to be in use.
func (p *poolRequest) maybeFree(ctx context.Context, items []string) (free []string) {
	if !p.readable {
		return items
	}
	for i, info := range p.readItems(ctx, items) {
		if info == nil {
			p.readable = false
		} else if len(info.Holders)+len(info.Waiters) > 0 {
			p.contended = true
			continue
		}
		free = append(free, items[i])
	}
	return free
}

func shuffled(items []string) []string {
	items = slices.Clone(items)
	rand.Shuffle(len(items), func(i, j int) { items[i], items[j] = items[j], items[i] })
	return items
}
