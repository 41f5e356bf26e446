package dlm

import (
	"context"
	"slices"
	"time"
)

// wantedMarks returns the labels of the marks that the member should hold. A mark is a further
// shared lock on the key of the members, so the others see it without another request.
func (s *shardMember) wantedMarks(r *shardRound, offers []int) []string {
	var labels []string
	if r.fails {
		labels = append(labels, s.name.FailingLabel())
	}
	for _, i := range offers {
		labels = append(labels, s.name.OfferLabel(s.list.Names[i]))
	}
	// All members detect a restart loop, and the oldest has seen the most of it.
	if delay := s.restarts.Delay(); delay > 0 && r.roster[0].Name == s.name {
		labels = append(labels, s.name.DelayLabel(delay))
	}
	return labels
}

// setMarks acquires the marks that are missing, and then releases all others. After a failure,
// the next poll tries again.
func (s *shardMember) setMarks(ctx context.Context, labels []string) {
	ctx, cancel := context.WithTimeout(ctx, s.g.cfg.TTL)
	defer cancel()
	for _, label := range labels {
		if s.marks[label] != nil {
			continue
		}
		mark, err := s.g.announce(ctx, label)
		if err != nil {
			break
		}
		s.marks[label] = mark
		s.markedAt = time.Now()
	}
	s.dropMarks(labels)
}

// dropMarks releases the marks that are lost, or not among those to keep.
func (s *shardMember) dropMarks(keep []string) {
	var dropped []*Lock
	for label, mark := range s.marks {
		if mark.Err() != nil || !slices.Contains(keep, label) {
			dropped = append(dropped, mark)
			delete(s.marks, label)
		}
	}
	// The manager retries a failed release, and a mark means nothing without its membership.
	_ = releaseEach(dropped, func(mark *Lock) error { return s.g.release(s.ctx, mark) })
}
