package server

import (
	"time"

	"github.com/go-dlm/dlm/internal/backend/serverclock"
)

// clockOf returns the tracker of a node's clock. Outside a cluster there is only one, so a
// failover to a server whose clock is ahead counts as a step.
func (c *Conn) clockOf(to target) *serverclock.Clock {
	if to.node == nil {
		return &c.clock
	}
	addr := to.node.Options().Addr
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nodeClocks[addr] == nil {
		c.nodeClocks[addr] = &serverclock.Clock{Backend: string(Package)}
	}
	return c.nodeClocks[addr]
}

// splitTime takes apart the result of lua/clock_reply.lua. It reports false for any other value.
func splitTime(value any) (reply any, now time.Time, ok bool) {
	fields, _ := value.([]any)
	if len(fields) != 2 {
		return value, now, false
	}
	micros, ok := fields[0].(int64)
	if !ok {
		return value, now, false
	}
	return fields[1], time.UnixMicro(micros), true
}
