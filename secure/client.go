package secure

import (
	"container/list"
	"context"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/go-dlm/dlm/internal/policy"
)

type clientKey struct{}

// WithClient returns a context that identifies the calling client. Call it after
// authenticating the client; the wrapper trusts the id.
func WithClient(ctx context.Context, id string) context.Context {
	return context.WithValue(ctx, clientKey{}, id)
}

// ClientFromContext returns the client that [WithClient] put into the context, or "".
func ClientFromContext(ctx context.Context) string {
	id, _ := ctx.Value(clientKey{}).(string)
	return id
}

// clientFault says what is wrong with the id of a client, or returns "".
func clientFault(id string) string {
	switch {
	case len(id) > MaxClientLen:
		return "is longer than 256 bytes"
	case !utf8.ValidString(id) || strings.ContainsFunc(id, unicode.IsControl):
		return "must be UTF-8 without control characters"
	}
	return ""
}

// client is what is known of one client. It is guarded by gate.mu.
type client struct {
	id      string
	bucket  policy.Bucket
	held    int           // locks
	waiting int           // acquisitions under way
	idle    *list.Element // its place among those that have neither, or nil
}

// table is the clients that are remembered. It is guarded by gate.mu.
type table struct {
	max     int
	limits  Limits
	clients map[string]*client
	idle    list.List // of *client; who was away for longest comes first
}

// enter returns the client, which is remembered from then on, or nil if there is no
// room. Clients that have no more reason to be remembered make room.
func (t *table) enter(id string, now time.Time) *client {
	// Two for each that may come, so that the past wears off.
	for range 2 {
		if c := t.first(); c == nil || c.id == id || !c.bucket.Full(now) {
			break
		}
		t.forget()
	}
	if c := t.clients[id]; c != nil {
		return c
	}
	if len(t.clients) >= t.max {
		if t.first() == nil {
			return nil
		}
		t.forget()
	}
	c := &client{id: id, bucket: policy.NewBucket(t.limits.Rate, t.limits.Burst)}
	t.clients[id] = c
	t.settle(c)
	return c
}

// settle puts a client, whose numbers have changed or who has come by, where it
// belongs.
func (t *table) settle(c *client) {
	busy := c.held+c.waiting > 0
	switch {
	case busy && c.idle != nil:
		t.idle.Remove(c.idle)
		c.idle = nil
	case !busy && c.idle != nil:
		t.idle.MoveToBack(c.idle)
	case !busy:
		c.idle = t.idle.PushBack(c)
	}
}

// first is the idle client that was away for longest, or nil.
func (t *table) first() *client {
	if e := t.idle.Front(); e != nil {
		return e.Value.(*client)
	}
	return nil
}

// forget forgets the first idle client.
func (t *table) forget() {
	c := t.first()
	t.idle.Remove(c.idle)
	delete(t.clients, c.id)
}
