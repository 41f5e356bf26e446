package kubelock

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"

	"github.com/go-dlm/dlm/driver/cas"
)

const pageSize = "500"

// store keeps each record in a Lease.
type store struct {
	*client
	opts   Options
	leases string // the path of the namespace's Leases
}

var _ cas.Watcher = (*store)(nil)

func newStore(httpClient *http.Client, server string, opts *Options) (*store, error) {
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	c, err := newClient(httpClient, server, o.Namespace)
	return &store{c, o, "/apis/" + apiVersion + "/namespaces/" + o.Namespace + "/leases"}, err
}

func (s *store) path(key string) string { return s.leases + "/" + leaseName(s.opts.Prefix, key) }

// Get sends no resource version, so the server reads from etcd's leader and not from its cache.
func (s *store) Get(ctx context.Context, key string) (cas.Record, error) {
	var l lease
	header, err := s.call(ctx, request{http.MethodGet, s.path(key), nil}, &l, "Lease")
	switch {
	case errors.Is(err, errNoLease):
		return cas.Record{Key: key, Now: serverTime(header)}, nil
	case err != nil:
		return cas.Record{}, err
	}
	return l.record(key, serverTime(header))
}

func (s *store) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	next, err := newLease(s.opts.Prefix, version, w)
	if err != nil {
		return cas.Record{}, err
	}
	req := request{http.MethodPut, s.path(w.Key), next}
	if version == "" {
		req.method, req.path = http.MethodPost, s.leases
	}
	req.path += "?fieldManager=" + fieldManager
	var l lease
	header, err := s.call(ctx, req, &l, "Lease")
	if err != nil {
		return cas.Record{}, err
	}
	if l.Metadata.Annotations[recordAnnotation] != string(w.Data) {
		return cas.Record{}, errRecordChanged
	}
	return l.record(w.Key, serverTime(header))
}

func (s *store) Delete(ctx context.Context, key, version string) error {
	r, err := parseVersion(version)
	// A finalizer would put the deletion off until a time when the key may be held again.
	if err != nil || len(r.Finalizers) > 0 {
		return err
	}
	options := map[string]revision{"preconditions": {UID: r.UID, ResourceVersion: r.ResourceVersion}}
	_, err = s.call(ctx, request{http.MethodDelete, s.path(key), options}, new(typeMeta), "Status", "Lease")
	return err
}

// List returns all matches, because the server orders Leases by name and not by key.
func (s *store) List(ctx context.Context, prefix, after string, _ int) ([]cas.Record, error) {
	var records []cas.Record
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
