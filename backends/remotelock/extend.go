package remotelock

import (
	"cmp"
	"context"
	"errors"
	"slices"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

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
		if failed := slices.DeleteFunc(chunk, func(r *driver.Renewal) bool { return !nodeFailed(r.Err) }); len(failed) > 0 && ctx.Err() == nil {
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
		if storeerr.InDoubt(r.Err) && errors.Is(err, driver.ErrNotApplied) {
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
