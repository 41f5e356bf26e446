package server

import (
	"cmp"
	"context"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

func (s *store) inspect(ctx context.Context, key string) (_ driver.KeyInfo, err error) {
	defer s.metrics.observe("get", time.Now(), &err)
	client := access.FromContext(ctx)
	inspector, err := capability[driver.Inspector](s, "inspection")
	if err := cmp.Or(client.Authorize(access.Read, key), client.Charge(), err); err != nil {
		return driver.KeyInfo{}, err
	}
	infos, err := readWithinBudget(ctx, s.shedder.admitLookup, func() ([]driver.KeyInfo, error) {
		info, err := inspector.Inspect(ctx, key)
		return []driver.KeyInfo{info}, err
	})
	if err != nil {
		return driver.KeyInfo{}, err
	}
	unbindInfo(client, infos[0])
	return infos[0], nil
}

// list leaves out the keys that the client may not use.
func (s *store) list(ctx context.Context, prefix, after string, limit int) (infos []driver.KeyInfo, err error) {
	defer s.metrics.observe("list", time.Now(), &err)
	client := access.FromContext(ctx)
	inspector, err := capability[driver.Inspector](s, "inspection")
	if err := cmp.Or(
		client.Require(access.Read), client.Charge(), err,
		apiconv.CheckText("prefix", prefix, dlm.MaxKeyLen), apiconv.CheckText("after", after, dlm.MaxKeyLen),
	); err != nil {
		return nil, err
	}
	infos, err = readWithinBudget(ctx, s.shedder.admitScan, func() ([]driver.KeyInfo, error) {
		return listScopes(ctx, inspector, client.Scope(prefix), after, limit)
	})
	for _, info := range infos {
		unbindInfo(client, info)
	}
	return infos, err
}

func listScopes(ctx context.Context, inspector driver.Inspector, scopes []string, after string, limit int) (infos []driver.KeyInfo, _ error) {
	for _, scope := range scopes {
		page, err := inspector.List(ctx, scope, after, limit-len(infos))
		if err != nil {
			return nil, err
		}
		if infos = append(infos, page...); len(infos) >= limit {
			break
		}
	}
	return infos, nil
}

func unbindInfo(client *access.Client, info driver.KeyInfo) {
	for i, h := range info.Holders {
		info.Holders[i].Owner = client.Unbind(h.Owner)
	}
	for i, w := range info.Waiters {
		info.Waiters[i].Owner = client.Unbind(w.Owner)
	}
}

func (s *store) forceRelease(ctx context.Context, key string, token int64) (_ []driver.HolderInfo, err error) {
	defer s.metrics.observe("force_release", time.Now(), &err)
	client, since := access.FromContext(ctx), s.ledger.sequence.Load()
	forcer, err := capability[driver.Forcer](s, "forced releases")
	if err := cmp.Or(client.Authorize(access.Force, key), checkToken(token), client.Charge(), err); err != nil {
		return nil, err
	}
	removed, err := forcer.ForceRelease(ctx, key, token)
	for i, h := range removed {
		// The store's own event may come after the ledger has forgotten the claim.
		s.hub.dispatch(driver.Event{
			Kind: driver.EventLost, Lease: driver.Lease{Key: key, Owner: h.Owner},
			Err: &driver.LostError{Key: key, Token: h.Token, Reason: driver.ReasonGone},
		})
		s.ledger.released(claimID{key, h.Owner}, since)
		removed[i].Owner = client.Unbind(h.Owner)
	}
	return removed, err
}

func (s *store) check(ctx context.Context) ([]driver.Finding, error) {
	client := access.FromContext(ctx)
	if err := cmp.Or(client.Require(access.Read), client.Charge()); err != nil {
		return nil, err
	}
	if checker, ok := driver.As[driver.Checker](s.backend); ok {
		return checker.Check(ctx)
	}
	return nil, nil
}
