package link

import (
	"context"
	"errors"

	"github.com/go-dlm/dlm/driver"
)

// maxBacklog bounds the undelivered events of one subscription.
const maxBacklog = 1 << 14

var (
	errReplaced = errors.New("another subscription took this manager's name")
	errOverflow = errors.New("the subscription fell too far behind")
)

type subscription struct {
	backlog []driver.Event // guarded by Client.mu
	wake    chan struct{}
	end     context.CancelCauseFunc
}

func (s *subscription) push(e driver.Event) {
	if len(s.backlog) == maxBacklog {
		s.end(errOverflow)
		return
	}
	s.backlog = append(s.backlog, e)
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// Listen implements [driver.Notifier] for the life of the link. The leader sends
// every event on every link, so subscribing needs no message.
func (c *Client) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	s := &subscription{wake: make(chan struct{}, 1), end: end}
	defer c.subscribe(manager, s)()
	for events := []driver.Event{{Kind: driver.EventUp}}; ; {
		for _, e := range events {
			handle(e)
		}
		select {
		case <-c.broken:
			return ErrBroken
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-s.wake:
			c.mu.Lock()
			events, s.backlog = s.backlog, nil
			c.mu.Unlock()
		}
	}
}

func (c *Client) subscribe(manager string, s *subscription) (unsubscribe func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.subscriptions[manager]; old != nil {
		old.end(errReplaced)
	}
	c.subscriptions[manager] = s
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.subscriptions[manager] == s {
			delete(c.subscriptions, manager)
		}
	}
}
