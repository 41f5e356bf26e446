package dlm

import "github.com/go-dlm/dlm/driver"

// renewalQueue is a FIFO queue of grants that are due for renewal. It cuts them into
// batches and limits the batches in flight. Manager.mu guards it.
type renewalQueue struct {
	maxBatch    int
	maxInFlight int

	grants   []*grant // nil where a grant was removed
	head     int
	inFlight int
	free     []*renewalBatch // for reuse
}

// renewalBatch is one call to Backend.Extend. The two slices are parallel.
type renewalBatch struct {
	grants   []*grant
	renewals []driver.Renewal
}

func (q *renewalQueue) push(g *grant) {
	if q.head > len(q.grants)/2 {
		q.compact()
	}
	g.request.queue, g.request.index = q, len(q.grants)
	q.grants = append(q.grants, g)
}

// compact reclaims the space before the head.
func (q *renewalQueue) compact() {
	q.grants = append(q.grants[:0], q.grants[q.head:]...)
	q.head = 0
	for i, g := range q.grants {
		if g != nil {
			g.request.index = i
		}
	}
}

func (q *renewalQueue) remove(g *grant) {
	q.grants[g.request.index] = nil
	g.request.queue = nil
}

// nextBatch removes up to maxBatch grants. It returns nil if the queue is empty or too
// many batches are in flight. Otherwise finishBatch must follow.
func (q *renewalQueue) nextBatch() *renewalBatch {
	for q.head < len(q.grants) && q.grants[q.head] == nil {
		q.head++
	}
	if q.head == len(q.grants) || q.inFlight == q.maxInFlight {
		return nil
	}
	b := q.emptyBatch()
	for ; q.head < len(q.grants) && len(b.grants) < q.maxBatch; q.head++ {
		if g := q.grants[q.head]; g != nil {
			q.remove(g)
			b.grants = append(b.grants, g)
		}
	}
	q.inFlight++
	return b
}

func (q *renewalQueue) emptyBatch() *renewalBatch {
	if last := len(q.free) - 1; last >= 0 {
		b := q.free[last]
		q.free = q.free[:last]
		return b
	}
	return &renewalBatch{grants: make([]*grant, 0, q.maxBatch), renewals: make([]driver.Renewal, 0, q.maxBatch)}
}

func (q *renewalQueue) finishBatch(b *renewalBatch) {
	clear(b.grants)
	clear(b.renewals)
	b.grants, b.renewals = b.grants[:0], b.renewals[:0]
	q.free = append(q.free, b)
	q.inFlight--
}
