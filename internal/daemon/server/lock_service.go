package server

import (
	"cmp"
	"context"
	"net"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/forcedby"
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
	res, err := s.acquire(ctx, &dlmv1.AcquireRequest{
		Key: req.Key, Ttl: req.Ttl, Mode: req.Mode, Permits: req.Permits, Label: req.Label, RequestId: req.RequestId, Wait: durationpb.New(0),
	}, (*acquisition).runAndConfirm)
	if err != nil {
		return nil, err
	}
	return &dlmv1.TryLockResponse{Key: res.Key, Owner: res.Owner, Token: res.Token, Ttl: res.Ttl, ValidFor: res.ValidFor, RequestId: res.RequestId}, nil
}

func (s lockService) Acquire(ctx context.Context, req *dlmv1.AcquireRequest) (*dlmv1.AcquireResponse, error) {
	return s.acquire(ctx, req, (*acquisition).runResumable)
}

// acquire serves TryLock and Acquire, which differ in how they run a request that has an id.
func (s lockService) acquire(
	ctx context.Context, req *dlmv1.AcquireRequest, runWithID func(*acquisition, context.Context) (driver.Lease, error),
) (*dlmv1.AcquireResponse, error) {
	arrived := time.Now()
	wait, err := s.waitOf(req)
	if err != nil {
		return nil, err
	}
	owner, err := ownerOf(access.FromContext(ctx), req.Key, req.Label, req.RequestId)
	if err != nil {
		return nil, err
	}
	if wait == 0 {
		tries := exchangeOf(ctx).budget.singleTries
		if tries.Acquire(ctx, 1) != nil {
			return nil, errNoRoom
		}
		defer tries.Release(1)
	}
	// With the owner as the manager, a repeated call takes over the events.
	a := &acquisition{Server: s.Server, giveUp: arrived.Add(wait), req: driver.Request{
		Key: req.Key, Owner: owner, Manager: owner, TTL: req.Ttl.AsDuration(), Mode: apiconv.DecodeMode(req.Mode),
		Limit: int(cmp.Or(req.Permits, 1)), Enqueue: wait > 0,
	}}
	run, id := (*acquisition).run, (*string)(nil)
	if req.RequestId != "" {
		run, id = runWithID, &req.RequestId
	}
	lease, err := run(a, ctx)
	if err != nil {
		return nil, err
	}
	return &dlmv1.AcquireResponse{
		Key: lease.Key, Owner: lease.Owner, Token: lease.Token, Ttl: durationpb.New(lease.TTL),
		ValidFor: validity(a.attempted.Sub(arrived), lease), RequestId: id,
	}, nil
}

// waitOf returns how long this call may wait.
func (s lockService) waitOf(req *dlmv1.AcquireRequest) (time.Duration, error) {
	wait, limit := s.cfg.Limits.MaxWait, s.cfg.Limits.MaxWait
	if req.Wait != nil {
		wait = req.Wait.AsDuration()
	}
	if req.RequestId != "" {
		wait = min(wait, limit, s.store.props.LivenessWindow/4, maxResumableWait)
	}
	if wait < 0 || wait > limit {
		return 0, apiconv.Invalidf("wait is %v, must be between 0s and %v (the server's max-wait)", wait, limit)
	}
	return wait, nil
}

func (s lockService) Extend(ctx context.Context, req *dlmv1.ExtendRequest) (*dlmv1.ExtendResponse, error) {
	switch {
	case len(req.Locks) == 0:
		batch := s.extend(ctx, &dlmv1.Renewal{Key: req.Key, Owner: req.Owner, Token: req.Token, Ttl: req.Ttl})
		return &dlmv1.ExtendResponse{Ttl: durationpb.New(batch[0].Lease.TTL), ValidFor: validity(0, batch[0].Lease)}, batch[0].Err
	case len(req.Locks) > apiconv.MaxSteps:
		return nil, apiconv.Invalidf("locks has %d entries, must have at most %d", len(req.Locks), apiconv.MaxSteps)
	case req.Key != "" || req.Owner != "" || req.Token != 0 || req.Ttl != nil:
		return nil, apiconv.Invalidf("with locks, key, owner, token and ttl belong in its entries")
	}
	return &dlmv1.ExtendResponse{Results: apiconv.Map(s.extend(ctx, req.Locks...), func(r driver.Renewal) *dlmv1.RenewalResult {
		if r.Err != nil {
			return &dlmv1.RenewalResult{Error: apiconv.EncodeError(r.Err)}
		}
		return &dlmv1.RenewalResult{Ttl: durationpb.New(r.Lease.TTL), ValidFor: validity(0, r.Lease)}
	})}, nil
}

// extend returns a result for each lock. It waits for the store as long as the result can
// be of use to the caller.
func (s lockService) extend(ctx context.Context, locks ...*dlmv1.Renewal) []driver.Renewal {
	timeout := storeTimeout
	for _, l := range locks {
		timeout = max(timeout, l.Ttl.AsDuration())
	}
	ctx, cancel := context.WithTimeout(ctx, min(timeout, maxBatchTime))
	defer cancel()
	holds := exchangeOf(ctx).budget.singleHolds
	if holds.Acquire(ctx, 1) != nil {
		return slices.Repeat([]driver.Renewal{{Err: errNoRoom}}, len(locks))
	}
	defer holds.Release(1)
	var batch []driver.Renewal
	for _, l := range locks {
		if l.Token != 0 {
			batch = append(batch, driver.Renewal{Lease: driver.Lease{Key: l.Key, Owner: l.Owner, Token: l.Token, TTL: l.Ttl.AsDuration()}})
		}
	}
	s.store.extend(ctx, batch)
	for i, l := range locks {
		if l.Token == 0 {
			batch = slices.Insert(batch, i, driver.Renewal{Err: errNoToken})
		}
	}
	return batch
}

func (s lockService) Release(ctx context.Context, req *dlmv1.ReleaseRequest) (*dlmv1.ReleaseResponse, error) {
	lease, err := leaseToRelease(access.FromContext(ctx), req)
	if err != nil {
		return nil, err
	}
	ctx, cancel := detach(ctx)
	defer cancel()
	holds := exchangeOf(ctx).budget.singleHolds
	if holds.Acquire(ctx, 1) != nil {
		return nil, errNoRoom
	}
	defer holds.Release(1)
	return &dlmv1.ReleaseResponse{}, s.store.release(ctx, lease)
}

// leaseToRelease returns a lease without a token for a withdrawal.
func leaseToRelease(client *access.Client, req *dlmv1.ReleaseRequest) (driver.Lease, error) {
	switch byID := req.RequestId != ""; {
	case byID && (req.Owner != "" || req.Token != 0), !byID && req.Label != "":
		return driver.Lease{}, apiconv.Invalidf("give either owner and token, or request_id and its label")
	case byID:
		owner, err := ownerOf(client, req.Key, req.Label, req.RequestId)
		return driver.Lease{Key: req.Key, Owner: owner}, err
	case req.Token == 0:
		return driver.Lease{}, errNoToken
	}
	return driver.Lease{Key: req.Key, Owner: req.Owner, Token: req.Token}, nil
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
	return s.forceRelease(ctx, req, req.Label)
}

func (s lockService) forceRelease(ctx context.Context, req *dlmv1.ForceReleaseRequest, label string) (*dlmv1.ForceReleaseResponse, error) {
	timeout := clock.timeout(req, storeTimeout)
	if ctx.Err() != nil || timeout <= 0 {
		return nil, apiconv.Refusef(apiconv.ErrUnavailable, "the request expired before the node could start it")
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout) // the audit log needs the outcome
	defer cancel()
	by := s.describeCaller(ctx, label)
	holders, err := s.store.forceRelease(forcedby.NewContext(ctx, by), req.Key, req.Token)
	if s.cfg.OnForce != nil && len(holders) > 0 {
		s.cfg.OnForce(req.Key, holders, by)
	}
	removed := apiconv.Map(holders, apiconv.EncodeHolder)
	if detail := apiconv.EncodeError(err); detail != nil {
		detail.Removed = removed
		return nil, apiconv.Status(detail)
	}
	return &dlmv1.ForceReleaseResponse{Removed: removed}, nil
}

// describeCaller returns the client's name, or without authentication its address. The
// label in parentheses is the caller's own claim.
func (s *Server) describeCaller(ctx context.Context, label string) string {
	name := access.FromContext(ctx).Name
	if conn := exchangeOf(ctx).conn; conn != nil && !s.cfg.Auth.Enabled() {
		host, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
		name = cmp.Or(host, name)
	}
	if label = apiconv.Note(label); label != "" {
		return name + " (" + label + ")"
	}
	return name
}

// detach returns the context for a store call that finishes even if the caller leaves.
func detach(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), writeStepTimeout)
}
