package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/rollback"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// maxResumableWait keeps a call with an id well below the timeouts of proxies.
const maxResumableWait = 5 * time.Second

// ownerOf returns the owner of a request: a random one, or the same on all nodes if
// the request has an id. Owners are public, so it must not reveal the id.
//
// Nodes of different releases must agree on the result. Never change the hash.
func ownerOf(client *access.Client, key, label, id string) (string, error) {
	if err := checkName("label", label, maxLabelLen); err != nil {
		return "", err
	}
	prefix := cmp.Or(label, client.Name) + "/"
	if id == "" {
		return prefix + rand.Text(), nil
	}
	sum := sha256.Sum256([]byte(client.Name + "\x00" + id + "\x00" + key))
	return prefix + base32.StdEncoding.EncodeToString(sum[:])[:26], checkRequestID(id)
}

// ticketLife is how long a ticket lasts after a refresh, and a provisional grant.
func (s *Server) ticketLife() time.Duration { return s.store.props.LivenessWindow / 4 * 3 }

// runResumable serves one call of a request with an id. The call may be a late
// duplicate, or its caller may be gone, so whatever it leaves in the store ends within
// a liveness window. It never withdraws the request: the caller may hold the lock
// through another call.
func (a *acquisition) runResumable(ctx context.Context) (driver.Lease, error) {
	ctx = rollback.Forbid(ctx)
	client := access.FromContext(ctx)
	if a.req.TTL > a.ticketLife() {
		if err := a.store.checkRequest(client, a.req); err != nil {
			return driver.Lease{}, err
		}
		a.req.TTL = a.ticketLife()
		relaxed := *client // min-ttl applies to the requested TTL
		relaxed.MinTTL = min(client.MinTTL, a.req.TTL)
		ctx = access.NewContext(ctx, &relaxed)
	}
	if !a.req.Enqueue {
		lease, err := a.attempt(ctx)
		if err != nil {
			return driver.Lease{}, err
		}
		return a.verify(ctx, lease)
	}
	var lapses time.Time // when the ticket does; zero if there is none
	lease, err := a.repeat(ctx, func(err error) bool {
		switch held, ok := errors.AsType[*driver.HeldError](err); {
		case !ok:
			return false // another node may do better
		case held.Position > 0 && a.req.Enqueue:
			// Only the caller refreshes its ticket, and no poll brings back a withdrawn one.
			a.req.Enqueue, lapses = false, a.attempted.Add(a.ticketLife())
		case held.Position == 0 && !a.req.Enqueue:
			lapses = time.Time{}
			return false
		}
		return true
	})
	if err == nil {
		return a.verify(ctx, lease)
	}
	detail := apiconv.EncodeError(err)
	detail.NotApplied = detail.NotApplied && !a.stored
	if held := detail.GetHeld(); held != nil && !lapses.IsZero() {
		held.ResumeWithin = durationpb.New(max(time.Until(lapses), 0).Truncate(time.Millisecond))
	}
	return driver.Lease{}, apiconv.Status(detail)
}

// verify makes sure that a grant has the request's mode, permits and TTL. An attempt
// that does not enqueue can be granted a ticket as another call with the id wrote it.
// For an owner that holds the key, the store compares the first two and applies the TTL.
func (a *acquisition) verify(ctx context.Context, granted driver.Lease) (driver.Lease, error) {
	if a.req.Enqueue {
		return granted, nil
	}
	lease, err := a.attempt(ctx)
	switch {
	case errors.Is(err, driver.ErrInvalid):
		return driver.Lease{}, err
	case err != nil:
		return driver.Lease{}, unconfirmed(err)
	case lease.Token != granted.Token:
		return driver.Lease{}, unconfirmed(errors.New("it has ended"))
	}
	return lease, nil
}

// unconfirmed does not wrap its cause: the request has had an effect, and the caller has no lock to lose.
func unconfirmed(cause error) error {
	return fmt.Errorf("the grant could not be confirmed; send the request again: %s", cause.Error())
}

// runAndConfirm is runResumable for the full TTL. It takes a further step, so that a grant
// stays provisional if the store makes it after the call has failed or its caller has left.
func (a *acquisition) runAndConfirm(ctx context.Context) (driver.Lease, error) {
	ttl := a.req.TTL
	lease, err := a.runResumable(ctx)
	if err = cmp.Or(err, ctx.Err()); err != nil || lease.TTL >= ttl {
		return lease, err
	}
	ctx, cancel := context.WithTimeout(ctx, writeStepTimeout)
	defer cancel()
	lease.TTL, a.attempted = ttl, time.Now()
	batch := []driver.Renewal{{Lease: lease}}
	a.store.extend(ctx, batch)
	if err := batch[0].Err; err != nil && !errors.Is(err, driver.ErrInvalid) {
		return driver.Lease{}, unconfirmed(err)
	}
	return batch[0].Lease, batch[0].Err
}
