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
	History      []endedView  `json:"history"` // newest first
	SampledSince int64        `json:"sampledSince"`
	SampledAt    int64        `json:"sampledAt"`
	CanForce     bool         `json:"canForce"`
}

type holderView struct {
	Owner     string `json:"owner"`
	Token     int64  `json:"token,string"`
	Mode      string `json:"mode"`
	Held      int64  `json:"held"`
	TTL       int64  `json:"ttl"`
	Remaining int64  `json:"remaining"`
}

type waiterView struct {
	Owner   string `json:"owner"`
	Mode    string `json:"mode"`
	Waiting int64  `json:"waiting"`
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

func newHolderView(h driver.HolderInfo, limit int) holderView {
	return holderView{h.Owner, h.Token, modeName(h.Mode, limit), h.Held.Milliseconds(), h.TTL.Milliseconds(), h.Remaining.Milliseconds()}
}

func (k *keyState) holderView(h driver.HolderInfo) holderView { return newHolderView(h, k.Limit) }

func (k *keyState) waiterView(w driver.WaiterInfo) waiterView {
	return waiterView{w.Owner, modeName(w.Mode, k.Limit), w.Waiting.Milliseconds()}
}

func (d *Dashboard) getKey(r *http.Request, client *access.Client) (*response[keyView], error) {
	key := r.URL.Query().Get("key")
	if err := client.Authorize(access.Read, key); err != nil {
		return nil, err
	}
	// A key sorts first under its own prefix, so truncation never hides it.
	part := d.narrow(r.Context(), d.locks.start(&d.tasks).await(r.Context()), key)
	state := part.value.find(key)
	return &response[keyView]{statusOf(d, client, part), keyView{
		Key: key, Limit: state.Limit,
		Holders: firstViews(state.Holders, maxRows, state.holderView), HolderCount: len(state.Holders),
		Waiters: firstViews(state.Waiters, maxRows, state.waiterView), WaiterCount: len(state.Waiters),
		History: timeline(part.value.history, key), SampledSince: part.value.started.UnixMilli(), SampledAt: part.value.at.UnixMilli(),
		CanForce: d.cfg.Force != nil && client.Require(access.Force) == nil,
	}}, nil
}

func timeline(history []endedGrant, key string) []endedView {
	views := []endedView{}
	for _, g := range slices.Backward(history) {
		if g.key == key && len(views) < maxTimeline {
			views = append(views, endedView{newHolderView(g.holder, g.limit), g.lastSeen.UnixMilli(), g.goneBy.UnixMilli()})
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
