package kubelock

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// listOverrun is how long a listing keeps its turn after its caller has timed out.
const listOverrun = 10 * time.Second

// List returns all matches, because the server orders Leases by name and not by key.
//
// Every listing transfers all Leases, and cancelling it does not call back what the server has
// sent. If a slow one were replaced at each timeout, responses would pile up on the network,
// ahead of those to renewals. So listings take turns, and one that times out is still read.
func (s *store) List(ctx context.Context, prefix, after string, _ int) ([]cas.Record, error) {
	if err := s.awaitPauses(ctx, true); err != nil {
		return nil, storeerr.NotApplied(err)
	}
	select {
	case s.listing <- struct{}{}:
	case <-ctx.Done():
		return nil, transportError(ctx, nil)
	}
	detached, cancel := context.WithCancelCause(s.tasks.Context())
	var records []cas.Record
	var err error
	done := make(chan struct{})
	started := s.tasks.Go(func() {
		defer close(done)
		defer func() { <-s.listing }()
		defer cancel(nil)
		records, err = s.readPages(detached, prefix, after)
	})
	if !started {
		cancel(nil)
		<-s.listing
		return nil, driver.ErrClosed
	}
	select {
	case <-done:
		return records, err
	case <-ctx.Done():
	}
	if errors.Is(contextError(ctx), context.DeadlineExceeded) {
		time.AfterFunc(listOverrun, func() { cancel(context.DeadlineExceeded) })
	} else {
		cancel(nil)
	}
	return nil, transportError(ctx, nil)
}

func (s *store) readPages(ctx context.Context, prefix, after string) (records []cas.Record, err error) {
	defer pkg.Recover(&err)
	query := url.Values{"labelSelector": {prefixLabel + "=" + s.opts.Prefix}, "limit": {pageSize}}
	for {
		var page leaseList
		header, err := s.call(ctx, request{http.MethodGet, s.leases + "?" + query.Encode(), nil}, &page, "LeaseList")
		if err != nil {
			return nil, err
		}
		for _, l := range page.Items {
			key := l.Metadata.Annotations[keyAnnotation]
			if key <= after || !strings.HasPrefix(key, prefix) || l.Metadata.Name != leaseName(s.opts.Prefix, key) {
				continue
			}
			if record, err := l.record(key, serverTime(header)); err == nil { // a damaged Lease fails only its own key
				records = append(records, record)
			}
		}
		if page.Metadata.Continue == "" {
			return records, nil
		}
		query.Set("continue", page.Metadata.Continue)
	}
}
