package server

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
)

const (
	// responseTimeout is how long subscribing or a ping may take.
	responseTimeout = 5 * time.Second
	// pingInterval is how long a subscription may be idle before a ping.
	pingInterval = 3 * time.Second
)

// Listen delivers a manager's events until ctx ends or the subscription breaks. It does
// not call handle after it has returned.
func (c *Conn) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	var handling sync.Mutex
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sub := c.client.Subscribe(ctx)
	context.AfterFunc(ctx, func() { _ = sub.Close() }) // only Close interrupts a read
	_, err := await(ctx, func() (struct{}, error) {
		return struct{}{}, c.receive(ctx, sub, manager, func(event driver.Event) {
			handling.Lock()
			defer handling.Unlock()
			if ctx.Err() == nil {
				handle(event)
			}
		})
	})
	handling.Lock()
	defer handling.Unlock()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if IsTimeout(err) {
		go c.testAllPools()
	}
	c.reloadSlots() // or the next subscription would go to the same dead node
	return Classify(err)
}

func (c *Conn) receive(ctx context.Context, sub *redis.PubSub, manager string, handle func(driver.Event)) error {
	if err := sub.Subscribe(ctx, Channel(c.Prefix, manager)); err != nil {
		return err
	}
	message, err := sub.ReceiveTimeout(ctx, responseTimeout)
	for ; err == nil; message, err = receiveOrPing(ctx, sub) {
		switch m := message.(type) {
		case *redis.Subscription:
			if m.Kind == "subscribe" {
				handle(driver.Event{Kind: driver.EventUp})
			}
		case *redis.Message:
			if event, err := parseEvent(c.Prefix, m.Payload); err == nil {
				handle(event)
			}
		}
	}
	return err
}

func receiveOrPing(ctx context.Context, sub *redis.PubSub) (any, error) {
	if message, err := sub.ReceiveTimeout(ctx, pingInterval); !IsTimeout(err) {
		return message, err
	}
	if err := sub.Ping(ctx); err != nil {
		return nil, err
	}
	return sub.ReceiveTimeout(ctx, responseTimeout)
}

// parseEvent parses a notification. No space separates its last two fields:
//
//	event ticket token ttl kind len(owner) owner record
func parseEvent(prefix, text string) (driver.Event, error) {
	var fields []any
	for _, field := range strings.SplitN(text, " ", 7) {
		fields = append(fields, field)
	}
	r := NewReply(fields)
	event, ticket, token, ttl := r.Text(), r.Int(), r.Int(), r.Duration()
	mode, _ := r.kind()
	ownerLen, names := r.Int(), r.Text()
	if r.Err() != nil || ownerLen < 0 || ownerLen > int64(len(names)) {
		return driver.Event{}, r.Unexpected(text)
	}
	owner := names[:ownerLen]
	switch key, ok := lockKey(prefix, names[ownerLen:]); {
	case ok && event == "g":
		lease := driver.Lease{Key: key, Owner: owner, Token: token, TTL: ttl, Mode: mode}
		return driver.Event{Kind: driver.EventGrant, Ticket: ticket, Lease: lease}, nil
	case ok && event == "w":
		return events.Wake(key, owner), nil
	case ok && event == "l":
		return events.Lost(key, owner, token, driver.ReasonGone), nil
	}
	return driver.Event{}, r.Unexpected(text)
}
