package server

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/redisclient"
)

// A sharding proxy runs a script on the server of its first key, where the other locks
// of the script look free. Two rules keep locks exclusive behind one:
//
//   - Locks share a script only if a survey has found a single server.
//   - A survey can be outdated, so each grant of a shared script is read back by a command
//     with only that lock's key, in the same pipeline. A missing lock is looked for again
//     in a script of its own.

// distrustPeriod is how long locks do not share scripts after a grant was not read back.
const distrustPeriod = time.Minute

// topology is what a Conn knows about the servers behind its client.
type topology struct {
	surveyor   redisclient.Surveyor
	distrusted atomic.Pointer[time.Time]
}

// Topology returns the result of a recent survey, or makes one. It is not for cluster clients.
func (c *Conn) Topology(ctx context.Context) (redisclient.Topology, error) {
	if t, ok := c.topology.surveyor.Recent(); ok {
		return t, nil
	}
	return c.Survey(ctx)
}

// Survey is [Conn.Topology] without the cache. Its error is classified.
func (c *Conn) Survey(ctx context.Context) (redisclient.Topology, error) {
	defer c.watchStall()()
	t, err := await(ctx, func() (redisclient.Topology, error) { return c.topology.surveyor.Survey(ctx) })
	if errors.Is(err, ErrNoResponse) {
		return t, storeerr.NotApplied(c.NoResponse(ctx))
	}
	return t, storeerr.NotApplied(c.classifyCall(ctx, err))
}

// IsSingle reports whether locks in different cluster slots may share a script.
func (c *Conn) IsSingle(ctx context.Context) bool {
	if c.mayBeSharded() {
		return false
	}
	t, err := c.Topology(ctx)
	return err == nil && t.Layout == redisclient.Single
}

// RenewsTogether is [Conn.IsSingle] for renewals, which look again for every lock that
// they miss. They wait only for the first survey, and for a sixteenth of their time. It then
// goes on without them, and a server that slow does not get a script for each lock.
func (c *Conn) RenewsTogether(ctx context.Context) bool {
	if c.mayBeSharded() {
		return false
	}
	if t, ok := c.topology.surveyor.Last(); ok {
		return t.Layout == redisclient.Single
	}
	together := make(chan bool, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxReadTimeout)
		defer cancel()
		t, err := c.Survey(ctx)
		together <- IsTimeout(err) || err == nil && t.Layout == redisclient.Single
	}()
	var overdue <-chan time.Time
	if deadline, ok := ctx.Deadline(); ok {
		overdue = time.After(time.Until(deadline) / 16)
	}
	select {
	case result := <-together:
		return result
	case <-overdue:
	case <-ctx.Done():
	}
	return true
}

func (c *Conn) mayBeSharded() bool {
	since := c.topology.distrusted.Load()
	return c.Cluster != nil || since != nil && time.Since(*since) < distrustPeriod
}

// CheckWait returns an error if WAIT is needed and could reach another server than the
// write before it.
func (c *Conn) CheckWait(ctx context.Context) error {
	if c.Replicas == 0 || c.Cluster != nil {
		return nil
	}
	t, err := c.Topology(ctx)
	if t.Layout == redisclient.Sharded {
		return storeerr.Refused(&Error{
			Problem: ProblemCluster,
			Detail:  "a proxy spreads the keys over several servers, so WAIT cannot confirm that replicas have a lock; " + FixProxy,
		})
	}
	return err
}

// FixProxy is the advice for features that a sharding proxy breaks.
const FixProxy = "connect to one Redis primary, through Sentinel, or to a Redis Cluster with a cluster client"

// readBack is a command that reads the holder of a lock, and the owner that it should find.
type readBack struct {
	*redis.Cmd
	owner string
}

// addReadBacks adds, if the request can grant several locks, a command for each.
func (r *request) addReadBacks(add func(args ...any) *redis.Cmd) []readBack {
	var readBacks []readBack
	switch {
	case r.merged != nil && r.merged[0].Plain.acquires():
		readBacks = make([]readBack, len(r.merged))
		for i, call := range r.merged {
			readBacks[i] = readBack{add("hmget", call.Keys[0], "h"), call.Owners[0]}
		}
	case len(r.Owners) > 1:
		// Each lock has the same number of keys, and its record comes first.
		for i, owner := range r.Owners {
			readBacks = append(readBacks, readBack{add("hmget", r.Keys[i*len(r.Keys)/len(r.Owners)], "h"), owner})
		}
	}
	return readBacks
}

// appendReadBacks appends a field to a list reply for each owner: whether it holds its lock.
// The locks are exclusive, so the header of the record ends with the holder.
func (r *request) appendReadBacks(readBacks []readBack) error {
	r.reply.fields = slices.Grow(r.reply.fields, len(readBacks))
	for _, read := range readBacks {
		fields, err := read.Slice()
		if _, refused := ErrorText(err); err != nil && !refused {
			return err
		}
		holds := false
		if len(fields) == 1 {
			header, _ := fields[0].(string)
			holds = strings.HasSuffix(header, read.owner)
		}
		r.reply.fields = append(r.reply.fields, holds)
	}
	return nil
}

// Misrouted reads the rest of a reply that has granted several locks. It reports whether
// one of them is missing on the server that its own key selects.
func (c *Conn) Misrouted(reply *Reply) bool {
	misrouted := slices.Contains(reply.fields, any(false))
	if misrouted {
		c.distrust()
	}
	return misrouted
}

func (c *Conn) distrust() {
	c.topology.distrusted.Store(new(time.Now()))
	c.topology.surveyor.Forget()
}
