package dlm

// renewalQueue is a FIFO queue of grants that are due for renewal. It cuts them into
// batches and limits the batches in flight. Manager.mu guards it.
type renewalQueue struct {
	maxBatch    int
	maxInFlight int

	grants   []*grant // nil where a grant was removed
	head     int
	inFlight int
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
// many batches are in flight. Otherwise the caller must decrement inFlight later.
func (q *renewalQueue) nextBatch() []*grant {
	for q.head < len(q.grants) && q.grants[q.head] == nil {
		q.head++
	}
	if q.head == len(q.grants) || q.inFlight == q.maxInFlight {
		return nil
	}
	batch := make([]*grant, 0, min(q.maxBatch, len(q.grants)-q.head))
	for ; q.head < len(q.grants) && len(batch) < q.maxBatch; q.head++ {
		if g := q.grants[q.head]; g != nil {
			q.remove(g)
			batch = append(batch, g)
		}
	}
	q.inFlight++
	return batch
}
