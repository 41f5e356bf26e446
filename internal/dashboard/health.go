package dashboard

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

const (
	checkInterval   = 30 * time.Second
	clusterInterval = 2 * time.Second
)

type findingView struct {
	Severity string `json:"severity"`
	Check    string `json:"check"`
	Server   string `json:"server"`
	Detail   string `json:"detail"`
	Fix      string `json:"fix"`
}

type clusterView struct {
	Term         uint64       `json:"term"`
	GrantsPaused int64        `json:"grantsPaused"`
	Members      []memberView `json:"members"`
}

type memberView struct {
	Name      string `json:"name"`
	Address   string `json:"address"`
	Voter     bool   `json:"voter"`
	Leader    bool   `json:"leader"`
	Reachable bool   `json:"reachable"`
	Lag       uint64 `json:"lag"`
	Error     string `json:"error"`
}

// latest serves a poller's result, which is the same for all clients.
func latest[T any](d *Dashboard, p *poller[T]) func(*http.Request, *access.Client) (response[T], error) {
	return func(r *http.Request, client *access.Client) (response[T], error) {
		result := p.start(&d.tasks).await(r.Context())
		return response[T]{statusOf(d, client, result), result.value}, nil
	}
}

func (d *Dashboard) readFindings(ctx context.Context, _ []findingView) ([]findingView, error) {
	findings := slices.Clone(d.cfg.Notes)
	if checker, ok := driver.As[driver.Checker](d.cfg.Backend); ok {
		found, err := checker.Check(ctx)
		if err != nil {
			return nil, err
		}
		findings = append(findings, found...)
	}
	slices.SortStableFunc(findings, func(a, b driver.Finding) int { return cmp.Compare(b.Severity, a.Severity) })
	return firstViews(findings, len(findings), func(f driver.Finding) findingView {
		return findingView{f.Severity.String(), f.Check, f.Server, f.Detail, f.Fix}
	}), nil
}

// readCluster returns nil if the store is not a Raft cluster.
func (d *Dashboard) readCluster(ctx context.Context, _ *clusterView) (*clusterView, error) {
	if d.cfg.Cluster == nil {
		return nil, nil
	}
	s, err := d.cfg.Cluster(ctx)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	members := firstViews(s.Members, len(s.Members), func(m *dlmv1.Member) memberView {
		return memberView{cmp.Or(m.Name, m.Id), m.Address, m.Voter, m.Leader, m.Reachable, m.Lag, m.Error}
	})
	return &clusterView{s.Term, s.GrantsPaused.AsDuration().Milliseconds(), members}, nil
}
