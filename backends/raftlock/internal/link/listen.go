package link

import (
	"context"
	"errors"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
)

// maxBacklog bounds the undelivered events of one subscription.
const maxBacklog = 1 << 14

var (
	errReplaced = errors.New("another subscription took this manager's name")
	errOverflow = errors.New("the subscription fell too far behind")
)

// Listen implements [driver.Notifier] for the life of the link. The leader sends
// every event on every link, so subscribing needs no message.
func (c *Client) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	c.mu.Lock()
	if c.Broken() {
		c.mu.Unlock()
		return ErrBroken
	}
	c.events.End(manager, errReplaced)
	subscription := c.events.Subscribe(manager)
	c.events.Send(manager, driver.Event{Kind: driver.EventUp})
	c.mu.Unlock()
	return subscription.Deliver(ctx, handle)
}

// publish queues an event. The caller holds c.mu.
func (c *Client) publish(e state.Event) {
	if c.events.Backlog(e.Manager) >= maxBacklog {
		c.events.End(e.Manager, errOverflow)
		return
	}
	c.events.Send(e.Manager, e.Event)
}

// markBroken ends the calls and subscriptions of a link that has failed.
func (c *Client) markBroken() {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.broken)
	c.events.Fail(ErrBroken)
}
