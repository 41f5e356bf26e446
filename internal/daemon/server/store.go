package server

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/batch"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// store is the backend as the context's client may use it. Each method validates
// its arguments, checks permissions and quotas, and binds owners to the client.
type store struct {
	backend driver.Backend
	runner  batch.Runner // the backend, or nil
	cluster Cluster      // or nil
	props   driver.Properties
	ledger  *ledger
	hub     *hub
	metrics *metrics
	shedder *shedder

	reclaims singleflight.Group // by client name
}

func (s *store) unsupported(feature string) error {
	return fmt.Errorf("%w: %s does not support %s", errors.ErrUnsupported, s.props.Name, feature)
}

// capability returns an optional interface of the backend.
func capability[T any](s *store, feature string) (T, error) {
	t, ok := driver.As[T](s.backend)
	if !ok {
		return t, s.unsupported(feature)
	}
	return t, nil
}

// claim runs call on the bound requests, within the client's quotas.
func (s *store) claim(
	ctx context.Context, reqs []driver.Request, call func([]driver.Request) ([]driver.Lease, error),
) (leases []driver.Lease, err error) {
	client, bound := access.FromContext(ctx), make([]driver.Request, len(reqs))
	for i, req := range reqs {
		if err := s.checkRequest(client, req); err != nil {
			return nil, err
		}
		bound[i] = s.bind(client, req)
		c, refusal := s.reserve(ctx, client, req)
		if refusal != nil {
			return nil, refusal
		}
		defer func() { s.ledger.settle(c, err == nil, s.lifetime(bound[i], err)) }()
	}
	if leases, err = call(bound); err != nil {
		return nil, s.claimError(client, err)
	}
	for i := range leases {
		leases[i].Owner = client.Unbind(leases[i].Owner)
	}
	return leases, nil
}

// claimError converts the result of an acquisition for the client.
func (s *store) claimError(client *access.Client, err error) error {
	if err == nil {
		return nil
	}
	if s.cluster != nil {
		err = s.cluster.Classify(err)
	}
	return unbindError(client, err)
}

func (s *store) bind(client *access.Client, req driver.Request) driver.Request {
	req.Owner, req.Manager, req.TTL = client.Bind(req.Owner), s.hub.manager, max(req.TTL, s.props.MinTTL)
	if req.Party != "" {
		sum := sha256.Sum256([]byte(client.Bind(req.Party)))
		req.Party = hex.EncodeToString(sum[:16])
	}
	return req
}

// lifetime is how long the store may keep what a request left there.
func (s *store) lifetime(req driver.Request, err error) time.Duration {
	ticket := s.props.LivenessWindow * 3 / 2
	switch {
	case err == nil:
		return req.TTL
	case storeerr.InDoubt(err):
		return max(req.TTL, ticket)
	case req.Enqueue && errors.Is(err, driver.ErrHeld):
		return ticket
	}
	return 0
}

// unbindError rewrites the owners in an error, and hides keys that the client may not use.
func unbindError(client *access.Client, err error) error {
	if e, ok := errors.AsType[*driver.HeldError](err); ok {
		held := *e
		held.Holder = client.Unbind(e.Holder)
		return &held
	}
	if e, ok := errors.AsType[*driver.DeadlockError](err); ok {
		return &driver.DeadlockError{Circle: apiconv.Map(e.Circle, func(w driver.DeadlockWait) driver.DeadlockWait {
			if client.Authorize(access.Acquire, w.Key) != nil {
				return driver.DeadlockWait{Owner: "(hidden)", Key: "(hidden)"}
			}
			return driver.DeadlockWait{Owner: client.Unbind(w.Owner), Key: w.Key}
		})}
	}
	return err
}

// acquire is a resize if from is not zero.
func (s *store) acquire(ctx context.Context, req driver.Request, from int) (_ driver.Lease, err error) {
	defer s.metrics.observe("acquire", time.Now(), &err)
	client, call := access.FromContext(ctx), s.backend.Acquire
	if from != 0 {
		resizer, err := capability[driver.Resizer](s, "resizing")
		if err := cmp.Or(client.Require(access.Resize), checkResize(req, from), err); err != nil {
			return driver.Lease{}, err
		}
		call = func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			return resizer.Resize(ctx, req, from)
		}
	}
	lease, err := s.claimOne(ctx, req, call)
	if from == 0 && errors.Is(err, errCannotWait) {
		return s.acquireIfFree(ctx, req, err)
	}
	return lease, err
}

func (s *store) claimOne(
	ctx context.Context, req driver.Request, call func(context.Context, driver.Request) (driver.Lease, error),
) (driver.Lease, error) {
	leases, err := s.claim(ctx, []driver.Request{req}, func(bound []driver.Request) ([]driver.Lease, error) {
		lease, err := call(ctx, bound[0])
		return []driver.Lease{lease}, err
	})
	if err != nil {
		return driver.Lease{}, err
	}
	return leases[0], nil
}

// acquireIfFree serves a request that would wait, while there is no room for a waiter. It
// returns the refusal if the key is held.
func (s *store) acquireIfFree(ctx context.Context, req driver.Request, refusal error) (driver.Lease, error) {
	req.Enqueue = false
	lease, err := s.claimOne(ctx, req, func(ctx context.Context, req driver.Request) (driver.Lease, error) {
		if _, err := s.backend.Acquire(ctx, req); err != nil {
			return driver.Lease{}, err
		}
		// The grant may be that of an earlier ticket. Only a repetition compares its mode and permits.
		lease, err := s.backend.Acquire(ctx, req)
		if err != nil && !errors.Is(err, driver.ErrInvalid) {
			err = unconfirmed(err)
		}
		return lease, err
	})
	if errors.Is(err, driver.ErrHeld) || errors.Is(err, apiconv.ErrQuotaExceeded) {
		return driver.Lease{}, refusal
	}
	return lease, err
}

func (s *store) acquireAll(ctx context.Context, reqs []driver.Request) (_ []driver.Lease, err error) {
	defer s.metrics.observe("acquire_all", time.Now(), &err)
	multi, err := capability[driver.MultiAcquirer](s, "acquiring several keys in one step")
	if err := cmp.Or(err, checkMulti(reqs)); err != nil {
		return nil, err
	}
	return s.claim(ctx, reqs, func(bound []driver.Request) ([]driver.Lease, error) {
		return multi.AcquireAll(ctx, bound)
	})
}

// extend is exempt from rates and quotas, which must not cost a holder its lock.
func (s *store) extend(ctx context.Context, batch []driver.Renewal) {
	client, start := access.FromContext(ctx), time.Now()
	var bound []driver.Renewal
	for i := range batch {
		lease := batch[i].Lease
		if batch[i].Err = cmp.Or(checkLease(client, lease), client.CheckTTL(lease.TTL)); batch[i].Err == nil {
			lease.Owner, lease.TTL, lease.Age = client.Bind(lease.Owner), max(lease.TTL, s.props.MinTTL), 0
			bound = append(bound, driver.Renewal{Lease: lease})
		}
	}
	if len(bound) > 0 {
		began := s.shedder.begin()
		s.backend.Extend(ctx, bound)
		s.shedder.end(began, bound[0].Err == nil)
	}
	for i := range batch {
		r := &batch[i]
		if r.Err == nil {
			*r, bound = bound[0], bound[1:]
			if r.Err == nil {
				s.ledger.renewed(client, claimID{r.Lease.Key, r.Lease.Owner}, r.Lease.TTL)
			}
			r.Lease.Owner = client.Unbind(r.Lease.Owner)
		}
		s.metrics.observe("extend", start, &r.Err)
	}
}

func (s *store) release(ctx context.Context, lease driver.Lease) (err error) {
	defer s.metrics.observe("release", time.Now(), &err)
	since := s.ledger.sequence.Load()
	if lease, err = bindRelease(access.FromContext(ctx), lease); err != nil {
		return err
	}
	began := s.shedder.begin()
	err = s.backend.Release(ctx, lease)
	s.shedder.end(began, err == nil)
	if err != nil {
		return err
	}
	s.ledger.released(claimID{lease.Key, lease.Owner}, since)
	return nil
}

func bindRelease(client *access.Client, lease driver.Lease) (driver.Lease, error) {
	if err := checkLease(client, lease); err != nil {
		return driver.Lease{}, err
	}
	lease.Owner, lease.TTL = client.Bind(lease.Owner), min(max(lease.TTL, 0), client.MaxTTL)
	return lease, nil
}

func (s *store) downgrade(ctx context.Context, lease driver.Lease) (err error) {
	defer s.metrics.observe("downgrade", time.Now(), &err)
	client := access.FromContext(ctx)
	downgrader, err := capability[driver.Downgrader](s, "downgrades")
	if err := cmp.Or(checkLease(client, lease), err); err != nil {
		return err
	}
	lease.Owner = client.Bind(lease.Owner)
	return downgrader.Downgrade(ctx, lease)
}
