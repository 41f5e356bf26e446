package kubelock

import (
	"context"
	"errors"
	"net/http"

	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const pageSize = "500"

// store keeps each record in a Lease.
type store struct {
	*client
	opts   Options
	leases string // the path of the namespace's Leases
	// listing has room for the one listing in flight, which runs in tasks.
	listing chan struct{}
	tasks   *task.Group
}

var _ cas.Watcher = (*store)(nil)

func newStore(httpClient *http.Client, server string, opts *Options) (*store, error) {
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	c, err := newClient(httpClient, server, o.Namespace)
	leases := "/apis/" + apiVersion + "/namespaces/" + o.Namespace + "/leases"
	return &store{client: c, opts: o, leases: leases, listing: make(chan struct{}, 1), tasks: task.NewGroup()}, err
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
	record, err := l.record(w.Key, serverTime(header))
	if w.Key != w.Info.Key {
		record.Server = "" // the UID of a renewal record differs from that of its key's Lease
	}
	return record, err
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
