package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/semaphore"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

const (
	// maxQueries bounds the CPU time that the history takes from renewals. One client's
	// calls to the API use only one of them.
	maxQueries   = 2
	queryTimeout = 10 * time.Second
	// holdCost estimates the memory for a hold, its message and its encoding.
	holdCost = 2 << 10
)

// JournalCheck names the findings about the journal. Clients with prefixes do not see them.
const JournalCheck = "journal"

var errNoJournal = fmt.Errorf("%w: this daemon keeps no history; its setting journal is off", errors.ErrUnsupported)

// boundedReader limits the queries of all clients and of the dashboard.
type boundedReader struct {
	reader history.Reader
	turns  *semaphore.Weighted
}

func newBoundedReader(r history.Reader) boundedReader {
	return boundedReader{r, semaphore.NewWeighted(maxQueries)}
}

func (r boundedReader) History(ctx context.Context, q history.Query) (history.Page, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if r.turns.Acquire(ctx, 1) != nil {
		return history.Page{}, apiconv.Refusef(apiconv.ErrUnavailable, "the node is busy with other history queries")
	}
	defer r.turns.Release(1)
	return r.reader.History(ctx, q)
}

// holdReporter is a backend that records holds.
type holdReporter interface {
	ReportHold(ctx context.Context, h history.Hold) error
}

// historyService implements dlm.v1.HistoryService.
type historyService struct{ *Server }

func (s historyService) Query(ctx context.Context, req *dlmv1.QueryRequest) (_ *dlmv1.QueryResponse, err error) {
	defer s.metrics.observe("history", time.Now(), &err)
	client := access.FromContext(ctx)
	q, err := scopeQuery(client, req)
	if err != nil {
		return nil, err
	}
	if err := client.Charge(); err != nil {
		return nil, err
	}
	if s.history == nil {
		return nil, errNoJournal
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	e := exchangeOf(ctx)
	if err := s.store.shedder.admitScan(ctx); err != nil {
		return nil, err
	}
	if e.reserve(ctx, cmp.Or(q.Limit, history.DefaultLimit)*holdCost) != nil || e.budget.queries.Acquire(ctx, 1) != nil {
		return nil, errNoRoom
	}
	defer e.budget.queries.Release(1)
	page, err := s.history.History(ctx, q)
	if err != nil {
		return nil, queryError(client, err)
	}
	for i := range page.Holds {
		page.Holds[i].Owner = client.Unbind(page.Holds[i].Owner)
	}
	if !seesAllKeys(client) {
		for i := range page.Gaps {
			page.Gaps[i].Holds = 0
		}
	}
	return apiconv.EncodePage(page), nil
}

func seesAllKeys(client *access.Client) bool { return slices.Contains(client.Scope(""), "") }

// scopeQuery validates a query, and narrows it to the client's keys. It refuses one that
// is about none of them, as an empty result would say that nobody held the keys.
func scopeQuery(client *access.Client, req *dlmv1.QueryRequest) (history.Query, error) {
	q := apiconv.DecodeQuery(req)
	if err := cmp.Or(client.Require(access.Read), apiconv.CheckQuery(q)); err != nil {
		return q, err
	}
	if q.Key != "" {
		return q, client.Authorize(access.Read, q.Key)
	}
	if seesAllKeys(client) {
		return q, nil
	}
	wanted := q.Prefixes
	if len(wanted) == 0 {
		wanted = []string{""}
	}
	q.Prefixes = slices.Compact(slices.Sorted(slices.Values(slices.Concat(apiconv.Map(wanted, client.Scope)...))))
	if len(q.Prefixes) == 0 {
		return q, apiconv.Refusef(apiconv.ErrPermissionDenied, "client %q may read no key with the prefixes %q", client.Name, wanted)
	}
	return q, nil
}

// queryError hides the journal's message, which can name any key, from restricted clients.
func queryError(client *access.Client, err error) error {
	if seesAllKeys(client) {
		return apiconv.Refusef(apiconv.ErrUnavailable, "cannot read the journal: %v", err)
	}
	return apiconv.Refusef(apiconv.ErrUnavailable, "cannot read the journal; only clients with access to all keys see the cause")
}

// Report is exempt from the client's rate, like a release: it must not cost an acquisition.
func (s historyService) Report(ctx context.Context, req *dlmv1.ReportRequest) (_ *dlmv1.ReportResponse, err error) {
	defer s.metrics.observe("report", time.Now(), &err)
	client := access.FromContext(ctx)
	if err := cmp.Or(
		checkLease(client, driver.Lease{Key: req.Key, Owner: req.Owner, Token: req.Token}),
		apiconv.CheckText("loss_reason", req.LossReason, apiconv.MaxNoteLen),
	); err != nil {
		return nil, err
	}
	if req.Token == 0 {
		return nil, errNoToken
	}
	reporter, ok := driver.As[holdReporter](s.cfg.Backend)
	if !ok {
		return nil, errNoJournal
	}
	ctx, cancel := detach(ctx)
	defer cancel()
	reports := exchangeOf(ctx).budget.reports
	if reports.Acquire(ctx, 1) != nil {
		return nil, errNoRoom
	}
	defer reports.Release(1)
	return &dlmv1.ReportResponse{}, reporter.ReportHold(ctx, history.Hold{
		Key: req.Key, Token: req.Token, Owner: client.Bind(req.Owner), Planned: req.PlannedExpiry,
		ExitStatus: apiconv.DecodeExitStatus(req.ExitStatus), Reason: apiconv.Note(req.LossReason),
	})
}
