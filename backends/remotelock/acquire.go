package remotelock

import (
	"cmp"
	"context"
	"slices"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// claim runs an acquiring step and verifies that each request was granted.
func (b *Backend) claim(ctx context.Context, step *dlmv1.Step, reqs ...driver.Request) ([]driver.Lease, error) {
	if err := cmp.Or(apiconv.Map(reqs, apiconv.CheckRequest)...); err != nil {
		return nil, err
	}
	leases, err := b.step(ctx, step, apiconv.Map(reqs, func(r driver.Request) string { return r.Owner })...)
	if err != nil {
		b.pause.observe(err)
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
