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
	"github.com/go-dlm/dlm/internal/backend/tokenoffset"
)

const (
	// historyGrace is how long a query waits for a connection to the other nodes.
	historyGrace = time.Second
	// historyPatience is how long the other nodes may take if one has answered.
	historyPatience = 3 * time.Second
	// maxRechecks bounds the further queries for one page.
	maxRechecks = 32
)

var _ history.Reader = (*Backend)(nil)

// History implements [history.Reader], for the keys that the client may read. If the
// current node fails or may have missed holds, it merges in what the others recorded.
// The error matches [errors.ErrUnsupported] if no node keeps a history. The tokens include
// Options.TokenOffset.
func (b *Backend) History(ctx context.Context, q history.Query) (history.Page, error) {
	page, err := b.storedHistory(ctx, q)
	for i, h := range page.Holds {
		page.Holds[i].Token = tokenoffset.Offset(b.props.TokenOffset).Add(h.Token)
	}
	return page, err
}

// storedHistory returns a page with the daemon's own tokens, which its cursor also has.
func (b *Backend) storedHistory(ctx context.Context, q history.Query) (history.Page, error) {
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
	}
	var answers []answer
	skip := current.addr
	if err == nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, historyPatience)
		defer cancel()
		answers = []answer{{current, page}}
	} else if errors.As(err, new(*driver.UnreachableError)) { // a new connection may work
		skip = ""
	}
	probes := b.nodes.probeAll(ctx, b.nodes.patience(), historyGrace)
	defer closeExcept(probes, nil)
	probes = slices.DeleteFunc(slices.Clone(probes), func(p probe) bool { return p.addr == skip || b.nodes.rejectForeign(p).err != nil })
	if answers = append(answers, b.queryNodes(ctx, probes, q)...); len(answers) == 0 {
		return history.Page{}, err
	}
	merged := mergePages(apiconv.Map(answers, func(a answer) history.Page { return a.page }), q.Limit)
	if len(answers) > 1 && (q.Lost || !q.Since.IsZero()) {
		b.recheck(ctx, q, answers, &merged)
	}
	return merged, nil
}

// answer is one node's page.
type answer struct {
	node *node
	page history.Page
}

// mayMissHolds ignores counted holds, which no node lists.
func mayMissHolds(p history.Page) bool {
	return !p.Complete || slices.ContainsFunc(p.Gaps, func(g history.Gap) bool { return g.Kind != history.GapCounted })
}

// queryNodes leaves out the nodes that fail.
func (b *Backend) queryNodes(ctx context.Context, probes []probe, q history.Query) []answer {
	slices.SortFunc(probes, func(p, q probe) int { return cmp.Compare(p.addr, q.addr) })
	answers := make([]answer, len(probes))
	var calls sync.WaitGroup
	for i, p := range probes {
		calls.Go(func() {
			if page, err := b.queryNode(ctx, p.node, q); err == nil {
				answers[i] = answer{p.node, page}
			}
		})
	}
	calls.Wait()
	return slices.DeleteFunc(answers, func(a answer) bool { return a.node == nil })
}

// recheck corrects a page whose query depends on how or when holds ended. One node may lack
// the end of a hold that another has left out because of that end. If the other cannot
// be asked, the page keeps the gaps of the first.
func (b *Backend) recheck(ctx context.Context, q history.Query, answers []answer, merged *history.Page) {
	left := maxRechecks
	for i := range merged.Holds {
		h, doubtful := &merged.Holds[i], false
		for _, a := range answers {
			if endWasSeen(*h) || indexOf(a.page, *h) >= 0 {
				continue
			}
			if left--; left < 0 {
				doubtful = true
				continue
			}
			page, err := b.queryNode(ctx, a.node, history.Query{Key: h.Key, Holder: h.Owner, Since: h.Start})
			if found := indexOf(page, *h); found >= 0 {
				*h = mergeHolds(*h, page.Holds[found])
			}
			doubtful = doubtful || err != nil
		}
		for _, a := range answers {
			if doubtful && !endWasSeen(*h) && indexOf(a.page, *h) >= 0 {
				merged.Gaps = tidyGaps(slices.Concat(merged.Gaps, a.page.Gaps))
			}
		}
	}
	merged.Holds = slices.DeleteFunc(merged.Holds, func(h history.Hold) bool {
		return q.Lost && !h.Abnormal() || !h.End.IsZero() && h.End.Before(q.Since)
	})
}

func (b *Backend) queryNode(ctx context.Context, n *node, q history.Query) (history.Page, error) {
	leave, err := b.enterRead(ctx)
	if err != nil {
		return history.Page{}, err
	}
	defer leave()
	defer b.nodes.watch(ctx, n)()
	res, err := dlmv1connect.NewHistoryServiceClient(n, n.url, clientOptions).Query(ctx, apiconv.EncodeQuery(q))
	return apiconv.DecodePage(res), b.historyError(ctx, n, err)
}

// ReportHold adds h.ExitStatus, and h.Reason if the lock was lost, to the history of one
// of the client's own holds, before or after its release. h.Key, h.Token and h.Owner
// name the hold. h.Planned, or a nonzero h.Expires, says that the lease is meant to run
// out, so that its expiry is no loss. The call has no effect on the lock, and is not retried.
func (b *Backend) ReportHold(ctx context.Context, h history.Hold) error {
	token, ok := tokenoffset.Offset(b.props.TokenOffset).Remove(h.Token)
	if !ok {
		return nil // as for any hold that the daemon does not know
	}
	n, err := b.nodes.get(ctx)
	if err := cmp.Or(err, apiconv.CheckNames(h.Key, h.Owner)); err != nil {
		return err
	}
	defer b.nodes.watch(ctx, n)()
	_, err = dlmv1connect.NewHistoryServiceClient(n, n.url, clientOptions).Report(ctx, &dlmv1.ReportRequest{
		Key: h.Key, Owner: h.Owner, Token: token, ExitStatus: apiconv.EncodeExitStatus(h.ExitStatus), LossReason: apiconv.Note(h.Reason),
		PlannedExpiry: h.Planned || !h.Expires.IsZero(),
	})
	return b.historyError(ctx, n, err)
}

// ReportPlannedExpiry is [Backend.ReportHold] for a lease that is meant to run out. A manager
// calls it when it closes during the minimum hold of a [dlm.Once].
func (b *Backend) ReportPlannedExpiry(ctx context.Context, lease driver.Lease) {
	// An older daemon has no history.
	_ = b.ReportHold(ctx, history.Hold{Key: lease.Key, Token: lease.Token, Owner: lease.Owner, Planned: true})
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
