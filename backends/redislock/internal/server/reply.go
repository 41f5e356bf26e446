package server

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Reply reads the fields of a script's reply in order. After a missing or mistyped
// field, Err returns an error.
type Reply struct {
	// Unacked is why the replicas did not acknowledge a call with Ack, or nil.
	Unacked *Error
	// Acked is how many replicas acknowledged it.
	Acked int
	// Node is the address of the cluster node that ran the call.
	Node string
	// IsList is false if the reply is a single value, which is read as one field.
	IsList bool

	fields []any
	err    *error // also set by nested lists

	// These save NewReply two allocations.
	single   [1]any
	firstErr error
}

// NewReply wraps a value that go-redis returned.
func NewReply(value any) *Reply {
	r := &Reply{single: [1]any{value}}
	r.err = &r.firstErr
	if r.fields, r.IsList = value.([]any); !r.IsList {
		r.fields = r.single[:]
	}
	return r
}

// Err returns the first error.
func (r *Reply) Err() error { return *r.err }

// Unexpected records a bad field and returns Err.
func (r *Reply) Unexpected(field any) error {
	*r.err = cmp.Or(*r.err, fmt.Errorf("redislock: unexpected reply: %v", field))
	return *r.err
}

// Len returns the number of unread fields.
func (r *Reply) Len() int { return len(r.fields) }

// ExpectLen returns an error unless n fields are unread.
func (r *Reply) ExpectLen(n int) error {
	if r.Len() != n {
		return r.Unexpected(r.fields)
	}
	return nil
}

func (r *Reply) peek() any {
	if len(r.fields) == 0 {
		return nil
	}
	return r.fields[0]
}

func next[T int64 | string | []any](r *Reply) T {
	value, ok := r.peek().(T)
	if !ok {
		_ = r.Unexpected(r.peek())
	}
	r.fields = r.fields[min(1, len(r.fields)):]
	return value
}

// Text reads a string.
func (r *Reply) Text() string { return next[string](r) }

// List reads a nested list.
func (r *Reply) List() *Reply { return &Reply{IsList: true, fields: next[[]any](r), err: r.err} }

// Int reads an integer or a decimal string.
func (r *Reply) Int() int64 {
	text, ok := r.peek().(string)
	if !ok {
		return next[int64](r)
	}
	n, err := strconv.ParseInt(r.Text(), 10, 64)
	if err != nil {
		_ = r.Unexpected(text)
	}
	return n
}

// Duration reads microseconds.
func (r *Reply) Duration() time.Duration { return time.Duration(r.Int()) * time.Microsecond }

func (r *Reply) kind() (driver.Mode, int) {
	mode, limit, err := parseKind(r.Text())
	*r.err = cmp.Or(*r.err, err)
	return mode, limit
}

// The results of a script that acts on an existing grant.
const (
	StatusGone = iota
	StatusOK
	StatusTaken
	statusSemaphore
)

// Status reads the result for one lease, which is a status or the text of an error.
func (r *Reply) Status(lease driver.Lease) error {
	if _, failed := r.peek().(string); failed {
		return Classify(scriptError(r.Text()))
	}
	switch status := r.Int(); status {
	case StatusOK:
		return nil
	case StatusGone:
		return cmp.Or(r.Err(), storeerr.Lost(lease, driver.ReasonGone))
	case StatusTaken:
		return storeerr.Lost(lease, driver.ReasonTaken)
	case statusSemaphore:
		return Package.Invalidf("key %q is a semaphore and cannot be downgraded", lease.Key)
	default:
		return r.Unexpected(status)
	}
}

// KeyInfo reads a list of holders and a list of waiters.
func (r *Reply) KeyInfo(key string) (driver.KeyInfo, error) {
	info := driver.KeyInfo{Key: key}
	for holders := r.List(); holders.Len() > 0; {
		f := holders.List()
		h := driver.HolderInfo{Owner: f.Text(), Token: f.Int()}
		h.Mode, info.Limit = f.kind()
		h.TTL, h.Held, h.Remaining = f.Duration(), f.Duration(), f.Duration()
		info.Holders = append(info.Holders, h)
	}
	for waiters := r.List(); waiters.Len() > 0; {
		f := waiters.List()
		owner := f.Text()
		mode, limit := f.kind()
		info.Limit = cmp.Or(info.Limit, limit)
		info.Waiters = append(info.Waiters, driver.WaiterInfo{Owner: owner, Mode: mode, Waiting: f.Duration()})
	}
	slices.SortFunc(info.Holders, func(a, b driver.HolderInfo) int { return cmp.Compare(a.Token, b.Token) })
	return info, r.Err()
}
