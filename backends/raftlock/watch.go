package raftlock

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
)

// Listen implements [driver.Notifier]. It returns when the leader changes, and
// when another call on this node names the same manager.
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	if err := context.Cause(b.open); err != nil {
		return err
	}
	listening, stop := context.WithCancel(ctx)
	defer stop()
	defer context.AfterFunc(b.open, stop)()
	// Events carry grants, so a refusal prevents or ends the subscription.
	b.node.awaitVerdict(listening)
	_, unchanged := b.node.refusal.load()
	defer context.AfterFunc(unchanged, stop)()
	client, err := b.node.awaitUplinkFor(listening, time.Now().Add(b.node.cfg.electionWait()), state.Op{Kind: state.Acquire})
	if err == nil {
		err = fmt.Errorf("raftlock: %w", client.Listen(listening, manager, handle))
	}
	return cmp.Or(ctx.Err(), context.Cause(b.open), err)
}
