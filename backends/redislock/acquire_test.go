package redislock_test

import (
	"errors"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
)

func TestAcquired(t *testing.T) {
	t.Parallel()
	req := driver.Request{Key: "k", Owner: "me", TTL: time.Second, Limit: 3, Mode: driver.Shared}
	lease, err := redislock.Acquired(&req, int64(7))
	if want := (driver.Lease{Key: "k", Owner: "me", Token: 7, TTL: time.Second, Mode: driver.Shared}); err != nil || lease != want {
		t.Errorf("granted: %+v, %v; want %+v", lease, err, want)
	}

	_, err = redislock.Acquired(&req, []any{int64(0), "other", int64(7), int64(1500), int64(2), int64(9)})
	held, ok := errors.AsType[*driver.HeldError](err)
	if want := (driver.HeldError{Key: "k", Holder: "other", Token: 7, Remaining: 1500 * time.Microsecond, Position: 2, Ticket: 9}); !ok || *held != want {
		t.Errorf("held: %+v, want %+v", err, want)
	}

	_, err = redislock.Acquired(&req, []any{int64(1), int64(5)})
	limit, ok := errors.AsType[*driver.LimitError](err)
	if want := (driver.LimitError{Key: "k", Want: 3, Have: 5}); !ok || *limit != want {
		t.Errorf("another limit: %+v, want %+v", err, want)
	}

	if _, err = redislock.Acquired(&req, []any{int64(2)}); !errors.Is(err, driver.ErrInvalid) {
		t.Errorf("another kind: %v", err)
	}
}

// What no script replies is an unknown outcome and no panic.
func TestStrangeReplies(t *testing.T) {
	t.Parallel()
	req := driver.Request{Key: "k", Owner: "me", TTL: time.Second, Limit: 1}
	for _, reply := range []any{
		nil, "", "OK", 1.5, true,
		[]any{},
		[]any{nil},
		[]any{int64(3)},
		[]any{int64(0)},
		[]any{int64(0), "a"},
		[]any{int64(0), "a", "b", int64(1), int64(1), int64(1)},
		[]any{int64(0), nil, int64(1), int64(1), int64(1), int64(1)},
		[]any{[]any{}},
		map[any]any{},
		errors.New("nested"),
	} {
		if lease, err := redislock.Acquired(&req, reply); err == nil || driverError(err) {
			t.Errorf("%#v is read as %+v, %v", reply, lease, err)
		}
	}
}

func driverError(err error) bool {
	for _, s := range []error{driver.ErrHeld, driver.ErrLost, driver.ErrInvalid, driver.ErrNotApplied, driver.ErrClosed} {
		if errors.Is(err, s) {
			return true
		}
	}
	return false
}
