package raftlock

import (
	"cmp"
	"context"
	"fmt"
	"time"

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
	client, err := b.node.awaitUplink(listening, time.Now().Add(b.node.cfg.electionWait()))
	if err == nil {
		err = fmt.Errorf("raftlock: %w", client.Listen(listening, manager, handle))
	}
	return cmp.Or(ctx.Err(), context.Cause(b.open), err)
}
