package remotelock

import (
	"cmp"
	"context"
	"errors"
	"slices"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// step runs one step. It repeats only an attempt that had no effect: after any
// other, the manager must know that the outcome is unknown.
func (b *Backend) step(ctx context.Context, step *dlmv1.Step, owners ...string) ([]driver.Lease, error) {
	for retry := true; ; retry = false {
		results, err := b.submit(ctx, []*dlmv1.Step{step}, owners)
		if err != nil {
			return nil, err
		}
		err = apiconv.DecodeError(results[0].Error)
		if !retry || !nodeFailed(err) || apiconv.InDoubt(err) {
			return apiconv.Map(results[0].Leases, apiconv.DecodeLease), err
		}
	}
}

// claim runs an acquiring step and verifies that each request was granted.
func (b *Backend) claim(ctx context.Context, step *dlmv1.Step, reqs ...driver.Request) ([]driver.Lease, error) {
	if err := cmp.Or(apiconv.Map(reqs, apiconv.CheckRequest)...); err != nil {
		return nil, err
	}
	leases, err := b.step(ctx, step, apiconv.Map(reqs, func(r driver.Request) string { return r.Owner })...)
	if err != nil {
		return nil, err
	}
	if !slices.EqualFunc(leases, reqs, func(l driver.Lease, r driver.Request) bool {
		return l.Key == r.Key && l.Owner == r.Owner && l.Token > 0
	}) {
		return nil, errMalformed
	}
	return leases, nil
}

// Acquire implements [driver.Backend].
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	return b.Resize(ctx, req, 0)
}

// Resize implements [driver.Resizer].
func (b *Backend) Resize(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
	claim := apiconv.EncodeRequest(req)
	claim.ResizeFrom = apiconv.Count(from)
	leases, err := b.claim(ctx, &dlmv1.Step{Op: &dlmv1.Step_Acquire{Acquire: claim}}, req)
	if err != nil {
		return driver.Lease{}, err
	}
	return leases[0], nil
}

// AcquireAll implements [driver.MultiAcquirer].
func (b *Backend) AcquireAll(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
	claims := &dlmv1.Claims{Claims: apiconv.Map(reqs, apiconv.EncodeRequest)}
	return b.claim(ctx, &dlmv1.Step{Op: &dlmv1.Step_AcquireAll{AcquireAll: claims}}, reqs...)
}

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) error {
	if err := cmp.Or(apiconv.CheckNames(lease.Key, lease.Owner), b.awaitAcquisitions(ctx, lease.Owner)); err != nil {
		return err
	}
	_, err := b.step(ctx, &dlmv1.Step{Op: &dlmv1.Step_Release{Release: apiconv.EncodeLease(lease)}})
	return err
}

// Downgrade implements [driver.Downgrader].
func (b *Backend) Downgrade(ctx context.Context, lease driver.Lease) error {
	if err := apiconv.CheckNames(lease.Key, lease.Owner); err != nil {
		return err
	}
	_, err := b.step(ctx, &dlmv1.Step{Op: &dlmv1.Step_Downgrade{Downgrade: apiconv.EncodeLease(lease)}})
	return err
}

// Extend implements [driver.Backend].
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	var valid []*driver.Renewal
	for i := range batch {
		r := &batch[i]
		if r.Err = apiconv.CheckNames(r.Lease.Key, r.Lease.Owner); r.Err == nil {
			valid = append(valid, r)
		}
	}
	for chunk := range slices.Chunk(valid, apiconv.MaxSteps) {
		b.renew(ctx, chunk)
		if failed := slices.DeleteFunc(chunk, func(r *driver.Renewal) bool { return !nodeFailed(r.Err) }); len(failed) > 0 {
			b.renew(ctx, failed)
		}
	}
}

// renew makes one attempt. An earlier unknown outcome stays unknown if this
// attempt has no effect.
func (b *Backend) renew(ctx context.Context, batch []*driver.Renewal) {
	results, failure := b.submit(ctx, apiconv.Map(batch, func(r *driver.Renewal) *dlmv1.Step {
		return &dlmv1.Step{Op: &dlmv1.Step_Extend{Extend: apiconv.EncodeLease(r.Lease)}}
	}), nil)
	for i, r := range batch {
		err := failure
		if err == nil {
			err = applyRenewal(&r.Lease, results[i])
		}
		if apiconv.InDoubt(r.Err) && errors.Is(err, driver.ErrNotApplied) {
			err = errors.Join(r.Err, ctx.Err())
		}
		r.Err = err
	}
}

func applyRenewal(lease *driver.Lease, result *dlmv1.StepResult) error {
	if len(result.Leases) != 1 || result.Error != nil {
		return cmp.Or(apiconv.DecodeError(result.Error), errMalformed)
	}
	renewed := apiconv.DecodeLease(result.Leases[0])
	if renewed.Key != lease.Key || renewed.Token != lease.Token {
		return errMalformed
	}
	lease.TTL, lease.Age = renewed.TTL, renewed.Age
	return nil
}
