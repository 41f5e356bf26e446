package redislock

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/go-dlm/dlm/driver"
)

// AcquireAll implements [driver.MultiAcquirer]. In a cluster it refuses locks whose
// records lie in different slots, with an error that matches [errors.ErrUnsupported].
func (b *Backend) AcquireAll(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
	if err := b.enter(ctx); err != nil {
		return nil, err
	}
	if b.calls.spread.Load() && !oneSlot(reqs) {
		return nil, errSpread
	}
	c := &call{ctx: ctx, script: acquireAllScript, ack: true, args: []any{channel(b.opts.Prefix, reqs[0].Manager)}}
	for _, req := range reqs {
		c.keys = append(c.keys, lockKeys(recordKey(b.opts.Prefix, req.Key))...)
		c.args = append(c.args, req.Owner, micros(req.TTL), b.kept(req.TTL))
		c.owners = append(c.owners, req.Owner)
	}
	reply, err := b.calls.do(c)
	if says, _ := serverSays(err); strings.HasPrefix(says, "CROSSSLOT") {
		// It is a cluster, though the client does not know.
		b.calls.spread.Store(true)
		return nil, errSpread
	}
	if err != nil {
		return nil, err
	}
	leases, err := acquiredAll(reqs, reply)
	if err == nil && c.unacked != nil {
		return nil, b.takeAllBack(ctx, leases, *c.unacked)
	}
	return leases, err
}

var errSpread = fmt.Errorf("redislock: the locks are in different slots of a cluster: %w", errors.ErrUnsupported)

// oneSlot says whether all records lie in one slot.
func oneSlot(reqs []driver.Request) bool {
	first := slot(escapeKey(reqs[0].Key))
	for _, req := range reqs[1:] {
		if slot(escapeKey(req.Key)) != first {
			return false
		}
	}
	return true
}

// acquiredAll reads the reply of the script acquire_all.
func acquiredAll(reqs []driver.Request, reply any) ([]driver.Lease, error) {
	list, ok := reply.([]any)
	if !ok {
		return nil, fmt.Errorf("redislock: unexpected reply: %v", reply)
	}
	f := fields{list: list}
	status := f.int()
	if status == 1 {
		leases := make([]driver.Lease, len(reqs))
		for i, req := range reqs {
			leases[i] = driver.Lease{Key: req.Key, Owner: req.Owner, Token: f.int(), TTL: req.TTL, Mode: req.Mode}
		}
		return leases, f.err
	}
	place := f.int()
	if f.err == nil && (place < 1 || place > int64(len(reqs))) {
		f.fail("there is no place %d", place)
	}
	if f.err != nil {
		return nil, f.err
	}
	req := &reqs[place-1]
	switch status {
	case 0:
		held := &driver.HeldError{Key: req.Key, Holder: f.string(), Token: f.int(), Remaining: f.micros()}
		if f.err == nil {
			return nil, held
		}
	case 2:
		limit := &driver.LimitError{Key: req.Key, Want: req.Limit, Have: int(f.int())}
		if f.err == nil {
			return nil, limit
		}
	case 3:
		return nil, otherKind(req.Key)
	default:
		f.fail("%v", reply)
	}
	return nil, f.err
}

// takeAllBack removes grants that too few replicas have acknowledged.
func (b *Backend) takeAllBack(ctx context.Context, leases []driver.Lease, cause ServerError) error {
	errs := make([]error, len(leases))
	var wg sync.WaitGroup
	for i, lease := range leases {
		wg.Go(func() { errs[i] = b.takeBack(ctx, lease, cause) })
	}
	wg.Wait()
	for _, err := range errs {
		if !withoutEffect(err) {
			return err // it may be there all the same
		}
	}
	return errs[0]
}
