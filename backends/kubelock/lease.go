package kubelock

import (
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
)

const (
	group        = "coordination.k8s.io"
	apiVersion   = group + "/v1"
	fieldManager = "dlm"

	prefixLabel      = "go-dlm.github.io/prefix"
	keyAnnotation    = "go-dlm.github.io/key"
	recordAnnotation = "go-dlm.github.io/record"

	// maxShownHolders keeps the output of kubectl narrow.
	maxShownHolders = 3
)

type typeMeta struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
}

func (t typeMeta) kind() string { return t.Kind }

type lease struct {
	typeMeta
	Metadata metadata  `json:"metadata"`
	Spec     leaseSpec `json:"spec"`
}

type metadata struct {
	revision
	Name          string          `json:"name"`
	Created       time.Time       `json:"creationTimestamp,omitzero"`
	Deleted       time.Time       `json:"deletionTimestamp,omitzero"`
	ManagedFields []managedFields `json:"managedFields,omitempty"`
}

// revision is what an update must send back: its conditions, and the metadata that
// others have added. Its JSON is the record's version. Without the UID, an update
// would create a deleted Lease again.
type revision struct {
	UID             string            `json:"uid,omitempty"`
	ResourceVersion string            `json:"resourceVersion,omitempty"`
	Labels          map[string]string `json:"labels,omitempty"`
	Annotations     map[string]string `json:"annotations,omitempty"`
	OwnerReferences json.RawMessage   `json:"ownerReferences,omitempty"`
	Finalizers      []string          `json:"finalizers,omitempty"`
}

// managedFields is the server's note of the fields that one client wrote last, and when.
type managedFields struct {
	Manager string    `json:"manager"`
	Time    time.Time `json:"time"`
	Fields  struct {
		Metadata struct {
			Annotations map[string]struct{} `json:"f:annotations"`
		} `json:"f:metadata"`
	} `json:"fieldsV1"`
}

// leaseSpec is only for people. No client reads it.
type leaseSpec struct {
	HolderIdentity       string `json:"holderIdentity,omitempty"`
	LeaseDurationSeconds int32  `json:"leaseDurationSeconds,omitempty"`
}

type leaseList struct {
	typeMeta
	Metadata struct{ ResourceVersion, Continue string }
	Items    []lease
}

func parseVersion(version string) (revision, error) {
	r := revision{Labels: map[string]string{}, Annotations: map[string]string{}}
	if version == "" {
		return r, nil
	}
	return r, json.Unmarshal([]byte(version), &r)
}

// newLease returns the Lease that replaces a version, or a new one if that is empty.
func newLease(prefix, version string, w cas.Write) (*lease, error) {
	r, err := parseVersion(version)
	if err != nil {
		return nil, err
	}
	r.Labels[prefixLabel] = prefix
	r.Annotations[keyAnnotation], r.Annotations[recordAnnotation] = w.Key, string(w.Data)
	return &lease{typeMeta{apiVersion, "Lease"}, metadata{revision: r, Name: leaseName(prefix, w.Key)}, describe(w.Info.Holders)}, nil
}

func describe(holders []driver.HolderInfo) leaseSpec {
	var owners []string
	var ttl time.Duration
	for _, h := range holders {
		owners, ttl = append(owners, h.Owner), max(ttl, h.TTL)
	}
	if more := len(owners) - maxShownHolders; more > 0 {
		owners = append(owners[:maxShownHolders], fmt.Sprintf("+%d", more))
	}
	return leaseSpec{strings.Join(owners, ","), int32(min(math.Ceil(ttl.Seconds()), math.MaxInt32))}
}

// record returns the record in a Lease. now is the server's time of the response, or zero.
func (l *lease) record(key string, now time.Time) (cas.Record, error) {
	r := l.Metadata.revision
	data := r.Annotations[recordAnnotation]
	if data == "" || r.UID == "" || r.ResourceVersion == "" {
		return cas.Record{}, refused(ProblemForeign, nil, "Lease %q has no annotation %s; delete the Lease when nobody holds the key",
			l.Metadata.Name, recordAnnotation)
	}
	if !l.Metadata.Deleted.IsZero() {
		return cas.Record{}, refused(ProblemForeign, nil, "Lease %q is being deleted; the key works again when its finalizers %q are removed",
			l.Metadata.Name, r.Finalizers)
	}
	r.Labels, r.Annotations = maps.Clone(r.Labels), maps.Clone(r.Annotations)
	delete(r.Labels, prefixLabel)
	delete(r.Annotations, keyAnnotation)
	delete(r.Annotations, recordAnnotation)
	version, err := json.Marshal(r)
	// A backup tool creates the Lease again, with an older record and another UID.
	return cas.Record{Key: key, Data: []byte(data), Version: string(version), Server: r.UID, Written: l.written(), Now: now}, err
}

// written returns the server's time of the record's last write, or zero. Our entry
// in managedFields loses the annotation if another client changes it.
func (l *lease) written() (written time.Time) {
	for _, entry := range l.Metadata.ManagedFields {
		_, ownsRecord := entry.Fields.Metadata.Annotations["f:"+recordAnnotation]
		if ownsRecord && entry.Manager == fieldManager && entry.Time.After(written) {
			written = entry.Time
		}
	}
	// A Lease from a backup keeps its entries, but may have been renewed until the restore.
	if !written.IsZero() && written.Before(l.Metadata.Created) {
		return l.Metadata.Created
	}
	return written
}
