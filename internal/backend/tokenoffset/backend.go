package tokenoffset

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/go-dlm/dlm/driver"
)

// Apply returns a backend whose tokens include the offset in the original's properties.
// It has the original's capabilities, for [driver.As], and reports no offset itself, so a
// second Apply changes nothing. If the offset is invalid, Apply closes the original.
func Apply(original driver.Backend) (driver.Backend, error) {
	offset := Offset(original.Properties().TokenOffset)
	if offset == 0 {
		return original, nil
	}
	if offset < 0 || offset > Max {
		err := fmt.Errorf("%w: Options.TokenOffset is %d, must be between 0 and %d", driver.ErrInvalid, offset, int64(Max))
		return nil, errors.Join(err, original.Close())
	}
	base := core{layer{original}, offset}
	var b driver.Backend = base
	if next, ok := driver.As[driver.Resizer](original); ok {
		b = resizer{layer{b}, base, next}
	}
	if next, ok := driver.As[driver.MultiAcquirer](original); ok {
		b = multiAcquirer{layer{b}, base, next}
	}
	if next, ok := driver.As[driver.Downgrader](original); ok {
		b = downgrader{layer{b}, offset, next}
	}
	if next, ok := driver.As[driver.Forcer](original); ok {
		b = forcer{layer{b}, offset, next}
	}
	if next, ok := driver.As[driver.Inspector](original); ok {
		b = inspector{layer{b}, offset, next}
	}
	if next, ok := driver.As[driver.Notifier](original); ok {
		b = notifier{layer{b}, offset, next}
	}
	return b, nil
}

// layer is one link in a chain of Unwrap methods.
type layer struct{ driver.Backend }

func (l layer) Unwrap() driver.Backend { return l.Backend }

// core is the innermost layer. Its Backend is the original.
type core struct {
	layer
	offset Offset
}

func (b core) Properties() driver.Properties {
	props := b.Backend.Properties()
	props.TokenOffset = 0
	return props
}

func (b core) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	lease, err := b.Backend.Acquire(ctx, req)
	return b.acquired(ctx, lease, err)
}

// acquired converts the result of a request for one grant.
func (b core) acquired(ctx context.Context, lease driver.Lease, err error) (driver.Lease, error) {
	if err != nil {
		return driver.Lease{}, b.offset.addToError(err)
	}
	if b.offset.overflows(lease.Token) {
		return driver.Lease{}, b.giveBack(ctx, lease.Token, lease)
	}
	lease.Token = b.offset.Add(lease.Token)
	return lease, nil
}

// giveBack releases the grants of a request that got a token which is too large. The error
// says that the request had no effect only if that worked; otherwise the caller withdraws.
func (b core) giveBack(ctx context.Context, stored int64, leases ...driver.Lease) error {
	problem := fmt.Sprintf("the store's token %d plus token_offset %d reaches 2^53; lower token_offset", stored, b.offset)
	for _, lease := range leases {
		err := b.Backend.Release(ctx, lease)
		if err != nil && !errors.Is(err, driver.ErrLost) {
			return fmt.Errorf("%s; releasing the grant failed: %v", problem, err)
		}
	}
	return fmt.Errorf("%w: %s", driver.ErrInvalid, problem)
}

func (b core) Extend(ctx context.Context, batch []driver.Renewal) {
	sent := make([]driver.Renewal, 0, len(batch))
	origins := make([]*driver.Renewal, 0, len(batch)) // the entry of batch for each one of sent
	for i, renewal := range batch {
		lease, err := b.offset.storedLease(renewal.Lease)
		if err != nil {
			batch[i].Err = err
			continue
		}
		renewal.Lease = lease
		sent, origins = append(sent, renewal), append(origins, &batch[i])
	}
	b.Backend.Extend(ctx, sent)
	for i, renewal := range sent {
		renewal.Lease.Token, renewal.Err = origins[i].Lease.Token, b.offset.addToError(renewal.Err)
		*origins[i] = renewal
	}
}

func (b core) Release(ctx context.Context, lease driver.Lease) error {
	lease, err := b.offset.storedLease(lease)
	if err != nil {
		return err
	}
	return b.offset.addToError(b.Backend.Release(ctx, lease))
}

type resizer struct {
	layer
	base core
	next driver.Resizer
}

func (b resizer) Resize(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
	lease, err := b.next.Resize(ctx, req, from)
	return b.base.acquired(ctx, lease, err)
}

type multiAcquirer struct {
	layer
	base core
	next driver.MultiAcquirer
}

func (b multiAcquirer) AcquireAll(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
	offset := b.base.offset
	stored, err := b.next.AcquireAll(ctx, reqs)
	if err != nil {
		return nil, offset.addToError(err)
	}
	leases := slices.Clone(stored)
	for i, lease := range stored {
		if offset.overflows(lease.Token) {
			return nil, b.base.giveBack(ctx, lease.Token, stored...)
		}
		leases[i].Token = offset.Add(lease.Token)
	}
	return leases, nil
}

type downgrader struct {
	layer
	offset Offset
	next   driver.Downgrader
}

func (b downgrader) Downgrade(ctx context.Context, lease driver.Lease) error {
	lease, err := b.offset.storedLease(lease)
	if err != nil {
		return err
	}
	return b.offset.addToError(b.next.Downgrade(ctx, lease))
}

type forcer struct {
	layer
	offset Offset
	next   driver.Forcer
}

func (b forcer) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	stored, ok := b.offset.Remove(token)
	if !ok {
		return nil, nil
	}
	removed, err := b.next.ForceRelease(ctx, key, stored)
	return b.offset.addToHolders(removed), err
}

type inspector struct {
	layer
	offset Offset
	next   driver.Inspector
}

func (b inspector) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	info, err := b.next.Inspect(ctx, key)
	info.Holders = b.offset.addToHolders(info.Holders)
	return info, err
}

func (b inspector) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	page, err := b.next.List(ctx, prefix, after, limit)
	page = slices.Clone(page)
	for i := range page {
		page[i].Holders = b.offset.addToHolders(page[i].Holders)
	}
	return page, err
}

type notifier struct {
	layer
	offset Offset
	next   driver.Notifier
}

func (b notifier) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	return b.next.Listen(ctx, manager, func(e driver.Event) {
		if e.Kind == driver.EventGrant && b.offset.overflows(e.Lease.Token) {
			// The waiter's next Acquire gives the grant back and reports why.
			e = driver.Event{Kind: driver.EventWake, Lease: driver.Lease{Key: e.Lease.Key, Owner: e.Lease.Owner}}
		}
		e.Lease.Token, e.Err = b.offset.Add(e.Lease.Token), b.offset.addToError(e.Err)
		handle(e)
	})
}
