package redislock

import (
	"context"
	"fmt"
	"strings"
	"sync"

	"github.com/go-dlm/dlm/driver"
)

// Extend implements [driver.Backend].
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	if err := b.enter(ctx); err != nil {
		fail(batch, err)
		return
	}
	if b.calls.spread.Load() {
		b.extendSpread(ctx, batch)
		return
	}
	err := b.extend(ctx, batch)
	if says, ok := serverSays(err); ok && len(batch) > 1 && strings.HasPrefix(says, "CROSSSLOT") {
		// It is a cluster, though the client does not know.
		b.calls.spread.Store(true)
		b.extendSpread(ctx, batch)
		return
	}
	if err != nil {
		fail(batch, err)
	}
}

func fail(batch []driver.Renewal, err error) {
	for i := range batch {
		batch[i].Err = err
	}
}

// extend renews grants of one slot.
func (b *Backend) extend(ctx context.Context, batch []driver.Renewal) error {
	c := b.renewalCall(ctx, batch, true)
	c.failIfMigrating = true
	if err := b.sendRenewals(c, batch); !isMigrating(err) {
		return err
	}
	var wg sync.WaitGroup
	for i := range batch {
		wg.Go(func() { b.extendMigrating(ctx, batch[i:i+1]) })
	}
	wg.Wait()
	return nil
}

// extendMigrating renews one grant in a migrating slot, where Redis runs a script only
// if all its keys exist on one node. An exclusive lock has just its record; a permit or
// a shared lock also has the set of holders.
func (b *Backend) extendMigrating(ctx context.Context, one []driver.Renewal) {
	err := b.sendRenewals(b.renewalCall(ctx, one, false), one)
	if err == nil && isMigrating(one[0].Err) {
		err = b.sendRenewals(b.renewalCall(ctx, one, true), one)
	}
	if err != nil {
		fail(one, err)
	}
}

// renewalCall builds the call that renews a batch. It declares the sets of holders only
// if holders is set.
func (b *Backend) renewalCall(ctx context.Context, batch []driver.Renewal, holders bool) *call {
	keys := make([]string, 0, 2*len(batch))
	args := make([]any, 0, 1+4*len(batch))
	args = append(args, b.kept(0))
	for i := range batch {
		l := &batch[i].Lease
		record := recordKey(b.opts.Prefix, l.Key)
		keys = append(keys, record)
		if holders {
			keys = append(keys, record+holdersSuffix)
		}
		args = append(args, l.Owner, l.Token, micros(l.TTL), b.kept(l.TTL))
	}
	return &call{ctx: ctx, script: extendScript, keys: keys, args: args, ack: true}
}

// sendRenewals makes the call and stores each result in the batch.
func (b *Backend) sendRenewals(c *call, batch []driver.Renewal) error {
	reply, err := b.renewals.do(c)
	if err != nil {
		return explainRenewal(b.client, err)
	}
	answers, _ := reply.([]any)
	if len(answers) != len(batch) {
		return fmt.Errorf("redislock: unexpected reply: %v", reply)
	}
	for i := range batch {
		batch[i].Err = renewed(&batch[i].Lease, answers[i])
		batch[i].Lease.Age = 0
		if batch[i].Err == nil && c.unacked != nil {
			batch[i].Err = c.unacked
		}
	}
	return nil
}

// extendSpread renews grants in one call for each slot.
func (b *Backend) extendSpread(ctx context.Context, batch []driver.Renewal) {
	slots := make(map[int][]int)
	for i := range batch {
		s := slot(escapeKey(batch[i].Lease.Key))
		slots[s] = append(slots[s], i)
	}
	ended := make(chan struct{}, len(slots))
	for _, places := range slots {
		go func() {
			defer func() { ended <- struct{}{} }()
			part := make([]driver.Renewal, len(places))
			for i, place := range places {
				part[i] = batch[place]
			}
			if err := b.extend(ctx, part); err != nil {
				fail(part, err)
			}
			for i, place := range places {
				batch[place] = part[i]
			}
		}()
	}
	for range slots {
		<-ended
	}
}

// nestedError is what the server refused, within a reply.
type nestedError string

func (e nestedError) Error() string { return string(e) }

// RedisError makes it a [redis.Error].
func (nestedError) RedisError() {}

// renewed turns the answer for one renewal into an error.
func renewed(l *driver.Lease, answer any) error {
	switch a := answer.(type) {
	case int64:
		return gone(l, a)
	case string:
		return classify(nestedError(a))
	}
	return fmt.Errorf("redislock: unexpected reply: %v", answer)
}
