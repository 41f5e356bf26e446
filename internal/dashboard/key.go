package dashboard

import (
	"encoding/json"
	"io"
	"net/http"
	"slices"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/sharing"
)

const (
	maxRows         = 200 // holders or waiters on a key's page
	maxTimeline     = 50
	maxRequestBytes = 8 << 10
)

type keyView struct {
	Key          string       `json:"key"`
	Limit        int          `json:"limit"`
	Holders      []holderView `json:"holders"`
	HolderCount  int          `json:"holderCount"`
	Waiters      []waiterView `json:"waiters"`
	WaiterCount  int          `json:"waiterCount"`
	Standbys     []waiterView `json:"standbys,omitempty"` // of the job that holds the key
	StandbyCount int          `json:"standbyCount,omitempty"`
	History      []endedView  `json:"history"` // newest first
	SampledSince int64        `json:"sampledSince"`
	SampledAt    int64        `json:"sampledAt"`
	CanForce     bool         `json:"canForce"`
}

type holderView struct {
	Owner     string     `json:"owner"`
	Token     int64      `json:"token,string"`
	Mode      string     `json:"mode"`
	Held      int64      `json:"held"`
	TTL       int64      `json:"ttl"`
	Remaining int64      `json:"remaining"`
	Party     *partyView `json:"party,omitempty"`
}

// partyView is a holder or a waiter in plain words. It is nil for an ordinary lock.
type partyView struct {
	Value string `json:"value"` // the owner without the tags of its role
	Role  string `json:"role"`
}

func newPartyView(p sharing.Party) *partyView {
	if p.Role == "" {
		return nil
	}
	return &partyView{p.Value(), p.Role}
}

type waiterView struct {
	Owner   string     `json:"owner"`
	Mode    string     `json:"mode"`
	Waiting int64      `json:"waiting"`
	Party   *partyView `json:"party,omitempty"`
}

type endedView struct {
	holderView
	LastSeen int64 `json:"lastSeen"`
	GoneBy   int64 `json:"goneBy"`
}

// modeName returns "" if the limit is unknown, as the grant may then be a semaphore's.
func modeName(mode driver.Mode, limit int) string {
	switch {
	case mode == driver.Shared || limit == 1:
		return mode.String()
	case limit > 1:
		return "semaphore"
	}
	return ""
}

func newHolderView(h driver.HolderInfo, limit int, party sharing.Party) holderView {
	return holderView{
		h.Owner, h.Token, modeName(h.Mode, limit), h.Held.Milliseconds(), h.TTL.Milliseconds(), h.Remaining.Milliseconds(), newPartyView(party),
	}
}

func (k *keyState) holderView(h driver.HolderInfo, store driver.Properties) holderView {
	return newHolderView(h, k.Limit, sharing.DescribeHolder(h, store))
}

func (k *keyState) waiterView(w driver.WaiterInfo) waiterView {
	return waiterView{w.Owner, modeName(w.Mode, k.Limit), w.Waiting.Milliseconds(), newPartyView(sharing.DescribeWaiter(w.Owner))}
}

func newStandbyView(s sharing.Standby) waiterView {
	return waiterView{Owner: s.Owner, Waiting: s.Waiting.Milliseconds(), Party: newPartyView(sharing.Describe(s.Owner))}
}

// standbys returns the standbys of a key that a running job holds. Whoever may read a key
// may also read the keys that begin with it.
func (s sample) standbys(tick *keyState, store driver.Properties) []sharing.Standby {
	key, running := sharing.StandbyKey(&tick.KeyInfo, store)
	if !running {
		return nil
	}
	state := s.find(key)
	return sharing.Standbys(&state.KeyInfo)
}

func (d *Dashboard) getKey(r *http.Request, client *access.Client) (*response[keyView], error) {
	key := r.URL.Query().Get("key")
	if err := client.Authorize(access.Read, key); err != nil {
		return nil, err
	}
	// A key sorts first under its own prefix, so truncation never hides it.
	part := d.narrow(r.Context(), d.locks.start(&d.tasks).await(r.Context()), key)
	state, store := part.value.find(key), d.cfg.Backend.Properties()
	holders := firstViews(state.Holders, maxRows, func(h driver.HolderInfo) holderView { return state.holderView(h, store) })
	standbys := part.value.standbys(&state, store)
	return &response[keyView]{statusOf(d, client, part), keyView{
		Key: key, Limit: state.Limit,
		Holders: holders, HolderCount: len(state.Holders),
		Waiters: firstViews(state.Waiters, maxRows, state.waiterView), WaiterCount: len(state.Waiters),
		Standbys: firstViews(standbys, maxRows, newStandbyView), StandbyCount: len(standbys),
		History: timeline(part.value.history, key), SampledSince: part.value.started.UnixMilli(), SampledAt: part.value.at.UnixMilli(),
		CanForce: d.cfg.Force != nil && client.Require(access.Force) == nil,
	}}, nil
}

func timeline(history []endedGrant, key string) []endedView {
	views := []endedView{}
	for _, g := range slices.Backward(history) {
		if g.key == key && len(views) < maxTimeline {
			holder := newHolderView(g.holder, g.limit, sharing.Describe(g.holder.Owner))
			views = append(views, endedView{holder, g.lastSeen.UnixMilli(), g.goneBy.UnixMilli()})
		}
	}
	return views
}

type releaseView struct {
	Released bool `json:"released"` // false if the token no longer held the key
}

func (d *Dashboard) forceRelease(r *http.Request, _ *access.Client) (*releaseView, error) {
	if d.cfg.Force == nil {
		return nil, apiconv.Refusef(apiconv.ErrPermissionDenied,
			"forced release is off; use dlm ui --allow-force or dlm serve --ui-allow-force")
	}
	// An HTML form cannot send this type.
	if r.Header.Get("Content-Type") != "application/json" {
		return nil, apiconv.Invalidf("Content-Type must be application/json")
	}
	var req struct {
		Key   string `json:"key"`
		Token int64  `json:"token,string"`
	}
	if err := json.NewDecoder(io.LimitReader(r.Body, maxRequestBytes)).Decode(&req); err != nil {
		return nil, apiconv.Invalidf("cannot read the request: %v", err)
	}
	// Zero would remove whoever holds the key by now.
	if req.Token < 1 {
		return nil, apiconv.Invalidf("token must be the holder's fencing token")
	}
	res, err := d.cfg.Force(r, &dlmv1.ForceReleaseRequest{Key: req.Key, Token: req.Token})
	return &releaseView{len(res.GetRemoved()) > 0}, err
}
