package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// lockService implements dlm.v1.LockService.
type lockService struct{ *Server }

var errNoToken = apiconv.Invalidf("token is missing")

// validity is how long a client may rely on a lease, counted from when it sent
// its request. The lease began no earlier than waited after that. The margin for
// clock drift is that of package dlm, and covers the wait too.
func validity(waited time.Duration, lease driver.Lease) *durationpb.Duration {
	total := max(waited+lease.TTL-lease.Age, 0)
	return durationpb.New((total - min(total/100+time.Millisecond, total/2)).Truncate(time.Millisecond))
}

func (s lockService) TryLock(ctx context.Context, req *dlmv1.TryLockRequest) (*dlmv1.TryLockResponse, error) {
	res, err := s.Acquire(ctx, &dlmv1.AcquireRequest{
		Key: req.Key, Ttl: req.Ttl, Mode: req.Mode, Permits: req.Permits, Label: req.Label, Wait: durationpb.New(0),
	})
	if err != nil {
		return nil, err
	}
	return &dlmv1.TryLockResponse{Key: res.Key, Owner: res.Owner, Token: res.Token, Ttl: res.Ttl, ValidFor: res.ValidFor}, nil
}

func (s lockService) Acquire(ctx context.Context, req *dlmv1.AcquireRequest) (*dlmv1.AcquireResponse, error) {
	arrived, wait := time.Now(), s.cfg.Limits.MaxWait
	if req.Wait != nil {
		wait = req.Wait.AsDuration()
	}
	if wait < 0 || wait > s.cfg.Limits.MaxWait {
		return nil, apiconv.Invalidf("wait is %v, must be between 0s and %v (the server's max-wait)", wait, s.cfg.Limits.MaxWait)
	}
	if err := checkName("label", req.Label, maxLabelLen); err != nil {
		return nil, err
	}
	if wait == 0 {
		tries := exchangeOf(ctx).budget.singleTries
		if tries.Acquire(ctx, 1) != nil {
			return nil, errNoRoom
		}
		defer tries.Release(1)
	}
	// Callers cannot choose the owner: two that chose the same would both hold the key.
	owner := cmp.Or(req.Label, access.FromContext(ctx).Name) + "/" + rand.Text()
	a := acquisition{Server: s.Server, giveUp: arrived.Add(wait), req: driver.Request{
		Key: req.Key, Owner: owner, Manager: rand.Text(), TTL: req.Ttl.AsDuration(), Mode: apiconv.DecodeMode(req.Mode),
		Limit: int(cmp.Or(req.Permits, 1)), Enqueue: wait > 0,
	}}
	lease, err := a.run(ctx)
	if err != nil {
		return nil, err
	}
	return &dlmv1.AcquireResponse{
		Key: lease.Key, Owner: lease.Owner, Token: lease.Token, Ttl: durationpb.New(lease.TTL),
		ValidFor: validity(a.attempted.Sub(arrived), lease),
	}, nil
}

func (s lockService) Extend(ctx context.Context, req *dlmv1.ExtendRequest) (*dlmv1.ExtendResponse, error) {
	if req.Token == 0 {
		return nil, errNoToken
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	holds := exchangeOf(ctx).budget.singleHolds
	if holds.Acquire(ctx, 1) != nil {
		return nil, errNoRoom
	}
	defer holds.Release(1)
	batch := []driver.Renewal{{Lease: driver.Lease{Key: req.Key, Owner: req.Owner, Token: req.Token, TTL: req.Ttl.AsDuration()}}}
	s.store.extend(ctx, batch)
	return &dlmv1.ExtendResponse{Ttl: durationpb.New(batch[0].Lease.TTL), ValidFor: validity(0, batch[0].Lease)}, batch[0].Err
}

func (s lockService) Release(ctx context.Context, req *dlmv1.ReleaseRequest) (*dlmv1.ReleaseResponse, error) {
	if req.Token == 0 {
		return nil, errNoToken
	}
	ctx, cancel := detach(ctx)
	defer cancel()
	holds := exchangeOf(ctx).budget.singleHolds
	if holds.Acquire(ctx, 1) != nil {
		return nil, errNoRoom
	}
	defer holds.Release(1)
	return &dlmv1.ReleaseResponse{}, s.store.release(ctx, driver.Lease{Key: req.Key, Owner: req.Owner, Token: req.Token})
}

func (s lockService) Get(ctx context.Context, req *dlmv1.GetRequest) (*dlmv1.GetResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	info, err := s.store.inspect(ctx, req.Key)
	return &dlmv1.GetResponse{Lock: apiconv.EncodeKeyInfo(info)}, err
}

func (s lockService) List(ctx context.Context, req *dlmv1.ListRequest) (*dlmv1.ListResponse, error) {
	if req.Limit < 0 {
		return nil, apiconv.Invalidf("limit is %d, must not be negative", req.Limit)
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	limit := min(cmp.Or(int(req.Limit), apiconv.MaxPage), apiconv.MaxPage)
	infos, err := s.store.list(ctx, req.Prefix, req.After, limit)
	res := &dlmv1.ListResponse{Locks: apiconv.Map(infos, apiconv.EncodeKeyInfo)}
	if len(infos) == limit {
		res.NextAfter = res.Locks[limit-1].Key
	}
	return res, err
}

func (s lockService) ForceRelease(ctx context.Context, req *dlmv1.ForceReleaseRequest) (*dlmv1.ForceReleaseResponse, error) {
	timeout := clock.timeout(req, storeTimeout)
	if ctx.Err() != nil || timeout <= 0 {
		return nil, errExpired
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout) // the audit log needs the outcome
	defer cancel()
	holders, err := s.store.forceRelease(ctx, req.Key, req.Token)
	removed := apiconv.Map(holders, apiconv.EncodeHolder)
	if detail := apiconv.EncodeError(err); detail != nil {
		detail.Removed = removed
		return nil, apiconv.Status(detail)
	}
	return &dlmv1.ForceReleaseResponse{Removed: removed}, nil
}

// detach returns the context for a store call that finishes even if the caller leaves.
func detach(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), storeTimeout)
}
