package memlock

import (
	"context"

	"github.com/go-dlm/dlm/driver"
)

// Listen implements [driver.Notifier].
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	if _, err := b.begin(ctx); err != nil {
		return err
	}
	subscription := b.store.events.Subscribe(manager)
	b.store.events.Send(manager, driver.Event{Kind: driver.EventUp})
	b.end()

	listening, stop := context.WithCancel(ctx)
	defer stop()
	defer context.AfterFunc(b.lifetime.Context(), stop)()
	err := subscription.Deliver(listening, handle)
	if ctx.Err() == nil && b.lifetime.Stopped() {
		return driver.ErrClosed
	}
	return err
}
