package kubelock

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/go-dlm/dlm/driver/cas"
)

// watchTime ends a watch, which may have gone silent.
const watchTime = 5 * time.Minute

// Watch lists the key's Lease, and then follows it from the list's resource version.
func (s *store) Watch(ctx context.Context, key string, handle func(cas.Record)) error {
	ctx, cancel := context.WithTimeout(ctx, watchTime)
	defer cancel()
	report := func(l *lease, now time.Time) error {
		record, err := l.record(key, now)
		if err == nil {
			handle(record)
		}
		return err
	}
	query := url.Values{"fieldSelector": {"metadata.name=" + leaseName(s.opts.Prefix, key)}}
	var list leaseList
	header, err := s.call(ctx, request{http.MethodGet, s.leases + "?" + query.Encode(), nil}, &list, "LeaseList")
	if err != nil {
		return err
	}
	if len(list.Items) == 0 {
		handle(cas.Record{Key: key})
	} else if err := report(&list.Items[0], serverTime(header)); err != nil {
		return err
	}

	query.Set("watch", "true")
	query.Set("resourceVersion", list.Metadata.ResourceVersion)
	resp, err := s.send(ctx, request{http.MethodGet, s.leases + "?" + query.Encode(), nil})
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return s.rejection(ctx, resp)
	}
	for events := json.NewDecoder(resp.Body); ; {
		var event struct {
			Type   string
			Object struct {
				lease
				Message string // of a Status
			}
		}
		if err := events.Decode(&event); err != nil {
			return transportError(ctx, err)
		}
		switch {
		case event.Object.Kind != "Lease":
			return fmt.Errorf("kubelock: the watch ended: %q", event.Object.Message)
		case event.Type == "DELETED":
			handle(cas.Record{Key: key})
		default:
			if err := report(&event.Object.lease, time.Time{}); err != nil {
				return err
			}
		}
	}
}
