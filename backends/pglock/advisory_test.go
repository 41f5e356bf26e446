package pglock

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/driver"
)

func newAdvisory(t *testing.T) *Advisory {
	t.Helper()
	// Nothing is there.
	pool, err := pgxpool.New(t.Context(), "postgres://postgres@127.0.0.1:1/x?sslmode=disable")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	a, err := NewAdvisory(pool, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { a.Close() })
	return a
}

func TestAdvisoryOptions(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		opts *AdvisoryOptions
		want string
	}{
		{"nil", nil, ""},
		{"zero", &AdvisoryOptions{}, ""},
		{"shortest", &AdvisoryOptions{SessionTimeout: 2 * time.Second}, ""},
		{"longest", &AdvisoryOptions{SessionTimeout: time.Hour}, ""},
		{"too short", &AdvisoryOptions{SessionTimeout: time.Second}, "AdvisoryOptions.SessionTimeout is 1s, must be between 2s and 1h0m0s"},
		{"negative", &AdvisoryOptions{SessionTimeout: -1}, "AdvisoryOptions.SessionTimeout"},
		{"too long", &AdvisoryOptions{SessionTimeout: time.Hour + 1}, "AdvisoryOptions.SessionTimeout"},
		{"schema", &AdvisoryOptions{Schema: strings.Repeat("x", 64)}, "Options.Schema has 64 bytes"},
		{"prefix", &AdvisoryOptions{Prefix: "\xff"}, "Options.Prefix"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			_, timeout, err := c.opts.withDefaults()
			switch {
			case c.want == "" && (err != nil || timeout < minSessionTimeout):
				t.Errorf("%v, %v", timeout, err)
			case c.want != "" && (!errors.Is(err, driver.ErrInvalid) || !strings.Contains(err.Error(), c.want)):
				t.Errorf("%v, want %q", err, c.want)
			}
		})
	}
	if _, err := NewAdvisory(nil, nil); !errors.Is(err, driver.ErrInvalid) {
		t.Error(err)
	}
}

// Keys in different schemas have different locks.
func TestAdvisoryNumbers(t *testing.T) {
	t.Parallel()
	seen := make(map[int64]string)
	for _, o := range []Options{{Schema: "a"}, {Schema: "b"}, {Schema: "a", Prefix: "b"}, {Schema: "ab"}} {
		for _, key := range []string{"k", "K", "bk", "\x00k"} {
			name := o.Schema + "|" + o.Prefix + "|" + key
			n := o.number(key)
			if other, ok := seen[n]; ok {
				t.Errorf("%q and %q have the same number", name, other)
			}
			seen[n] = name
		}
	}
}

// Without a server every call ends with its context or says that nothing was done,
// and Close leaves nothing.
func TestAdvisoryUnreachable(t *testing.T) {
	t.Parallel()
	a := newAdvisory(t)
	req := driver.Request{Key: "k", Owner: "a", TTL: time.Minute, Limit: 1}
	if _, err := a.Acquire(t.Context(), req); !errors.Is(err, driver.ErrNotApplied) {
		t.Error(err)
	}
	if err := a.Release(t.Context(), driver.Lease{Key: "k", Owner: "a"}); err != nil {
		t.Errorf("withdrawing what cannot be there: %v", err)
	}
	lost, ok := errors.AsType[*driver.LostError](a.Release(t.Context(), driver.Lease{Key: "k", Owner: "a", Token: 5}))
	if !ok || lost.Token != 5 || lost.Reason != driver.ReasonSession {
		t.Errorf("%+v", lost)
	}
	req.Limit = 2
	if _, err := a.Acquire(t.Context(), req); !errors.Is(err, errors.ErrUnsupported) {
		t.Error(err)
	}
	if err := a.Listen(t.Context(), "m", func(driver.Event) {}); !errors.Is(err, driver.ErrNotApplied) {
		t.Error(err)
	}
	if err := a.Close(); err != nil {
		t.Error(err)
	}
	if _, err := a.Inspect(t.Context(), "k"); !errors.Is(err, driver.ErrClosed) {
		t.Error(err)
	}
}

// What the user's own functions do when a connection is made is an error of the
// call.
func TestAdvisoryConnectPanics(t *testing.T) {
	t.Parallel()
	a := newAdvisory(t)
	config := a.pool.Config()
	config.BeforeConnect = func(context.Context, *pgx.ConnConfig) error { panic("broken") }
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	if a, err = NewAdvisory(pool, nil); err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	_, err = a.Acquire(t.Context(), driver.Request{Key: "k", Owner: "a", TTL: time.Minute, Limit: 1})
	if !errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), "broken") {
		t.Error(err)
	}
}
