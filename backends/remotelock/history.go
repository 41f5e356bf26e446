package remotelock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/apiconv"
)

const (
	// historyGrace is how long a query waits for a connection to the other nodes.
	historyGrace = time.Second
	// historyPatience is how long the other nodes may take if one has answered.
	historyPatience = 3 * time.Second
)

var _ history.Reader = (*Backend)(nil)

// History implements [history.Reader], for the keys that the client may read. If the
// current node fails or may have missed holds, it merges in what the others recorded.
// The error matches [errors.ErrUnsupported] if no node keeps a history.
func (b *Backend) History(ctx context.Context, q history.Query) (history.Page, error) {
	if err := apiconv.CheckQuery(q); err != nil {
		return history.Page{}, err
	}
	current, err := b.nodes.get(ctx)
	if err != nil {
		return history.Page{}, err
	}
	page, err := b.queryNode(ctx, current, q)
	switch {
	case err == nil && !mayMissHolds(page), contextError(ctx) != nil,
		errors.Is(err, driver.ErrInvalid), errors.Is(err, ErrPermissionDenied), errors.Is(err, ErrRateLimited):
		return page, err
	case err == nil:
		ctx, cancel := context.WithTimeout(ctx, historyPatience)
		defer cancel()
		return mergePages(append([]history.Page{page}, b.queryNodes(ctx, q, current.addr)...), q.Limit), nil
	}
	skip := current.addr
	if errors.As(err, new(*driver.UnreachableError)) { // a new connection may work
		skip = ""
	}
	if pages := b.queryNodes(ctx, q, skip); len(pages) > 0 {
		return mergePages(pages, q.Limit), nil
	}
	return history.Page{}, err
}

// mayMissHolds ignores counted holds, which no node lists.
func mayMissHolds(p history.Page) bool {
	return !p.Complete || slices.ContainsFunc(p.Gaps, func(g history.Gap) bool { return g.Kind != history.GapCounted })
}

// queryNodes returns the pages of the nodes that answer, except the one at the address skip.
func (b *Backend) queryNodes(ctx context.Context, q history.Query, skip string) (pages []history.Page) {
	probes := b.nodes.probeAll(ctx, historyGrace)
	defer closeExcept(probes, nil)
	slices.SortFunc(probes, func(p, q probe) int { return cmp.Compare(p.addr, q.addr) })
	results := make([]*history.Page, len(probes))
	var calls sync.WaitGroup
	for i, p := range probes {
		if p.addr != skip && b.nodes.rejectForeign(p).err == nil {
			calls.Go(func() {
				if page, err := b.queryNode(ctx, p.node, q); err == nil {
					results[i] = &page
				}
			})
		}
	}
	calls.Wait()
	for _, page := range results {
		if page != nil {
			pages = append(pages, *page)
		}
	}
	return pages
}

func (b *Backend) queryNode(ctx context.Context, n *node, q history.Query) (history.Page, error) {
	res, err := dlmv1connect.NewHistoryServiceClient(n, n.url, clientOptions).Query(ctx, apiconv.EncodeQuery(q))
	return apiconv.DecodePage(res), b.historyError(ctx, n, err)
}

// ReportHold adds h.ExitStatus, and h.Reason if the lock was lost, to the history of one
// of the client's own holds, before or after its release. h.Key, h.Token and h.Owner
// name the hold. h.Planned, or a nonzero h.Expires, says that the lease is meant to run
// out, so that its expiry is no loss. The call has no effect on the lock, and is not retried.
func (b *Backend) ReportHold(ctx context.Context, h history.Hold) error {
	n, err := b.nodes.get(ctx)
	if err := cmp.Or(err, apiconv.CheckNames(h.Key, h.Owner)); err != nil {
		return err
	}
	_, err = dlmv1connect.NewHistoryServiceClient(n, n.url, clientOptions).Report(ctx, &dlmv1.ReportRequest{
		Key: h.Key, Owner: h.Owner, Token: h.Token, ExitStatus: apiconv.EncodeExitStatus(h.ExitStatus), LossReason: apiconv.Note(h.Reason),
		PlannedExpiry: h.Planned || !h.Expires.IsZero(),
	})
	return b.historyError(ctx, n, err)
}

// historyError is rpcError, but never retires the node: it may serve locks well.
func (b *Backend) historyError(ctx context.Context, n *node, err error) error {
	foreign, _ := errors.AsType[*foreignResponseError](err)
	switch detail := apiconv.Detail(err); {
	case err == nil:
		return nil
	case b.nodes.tasks.Stopped():
		return driver.ErrClosed
	case contextError(ctx) != nil:
		return ctx.Err()
	case detail != nil:
		return apiconv.DecodeError(detail)
	case foreign != nil && (foreign.status == http.StatusNotFound || foreign.status == http.StatusMethodNotAllowed):
		return fmt.Errorf("%w: the daemon at %s serves no history; upgrade it, or let its proxy pass /%s/",
			errors.ErrUnsupported, n.addr, dlmv1connect.HistoryServiceName)
	}
	return &driver.UnreachableError{Err: fmt.Errorf("request to %s failed: %s", n.addr, err.Error())}
}
