package dlm

import (
	"context"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// renewalBatch is one call to Backend.Extend. Manager.mu guards it, except that renewals
// belongs to the backend during the call.
//
// A grant is attached to the batch at first: it sends no other request. Once detached it
// can be renewed again, but may still accept this batch's late result.
type renewalBatch struct {
	queue    *renewalQueue
	grants   []*grant
	renewals []driver.Renewal // parallel to grants
	call     *storeCall

	sent     instant
	patience time.Duration // from sent until the batch is overdue
	timer    *time.Timer   // fires when it is overdue, and again for each round of probes
	probes   int           // how many grants the next round detaches
	returned bool

	attached int // while there are any, the batch counts against its queue's limit
	accepted int // the detached grants that still accept its result
}

// detach makes an attached grant idle. The caller must reschedule it.
func (b *renewalBatch) detach(g *grant) {
	if !b.returned && g.state.Held() && g.request.late == nil {
		g.request.late = b
		b.accepted++
	}
	b.drop(g)
}

// drop is detach for a grant that does not need the batch's result.
func (b *renewalBatch) drop(g *grant) {
	g.request.batch = nil
	g.endRequest()
	b.attached--
	if b.attached == 0 {
		b.queue.inFlight--
	}
	b.endIfUnused()
}

// forgetLate stops waiting for the result of the grant's overdue renewal, if it has one.
func (g *grant) forgetLate() {
	if b := g.request.late; b != nil {
		g.request.late = nil
		b.accepted--
		b.endIfUnused()
	}
}

// abandonRenewals gives up the automatic renewals that a success has made unnecessary.
func (g *grant) abandonRenewals() {
	g.forgetLate()
	g.dequeue()
	if b := g.request.batch; b != nil {
		b.drop(g)
	}
}

func (b *renewalBatch) endIfUnused() {
	if b.attached+b.accepted == 0 {
		b.call.end(context.Canceled)
	}
}

// extendBatch calls the backend, and turns a panic into an error.
func (m *Manager) extendBatch(ctx context.Context, batch []driver.Renewal) {
	defer func() {
		if p := recover(); p != nil {
			for i := range batch {
				batch[i].Err = fmt.Errorf("dlm: backend %s panicked: %v", m.props.Name, p)
			}
		}
	}()
	m.backend.Extend(ctx, batch)
}
