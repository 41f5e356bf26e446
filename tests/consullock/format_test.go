package consullock_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/tests/servers"
)

// format2 are the flags of an exclusive ticket in format 2.
const format2 = 1<<8 | 2

// putRecord writes a key, and locks it with a new session if locked is set.
func (r *fixture) putRecord(name string, flags int, locked bool) {
	r.Helper()
	path := fmt.Sprintf("/v1/kv/%s%s?flags=%d", r.prefix, name, flags)
	if locked {
		var session struct{ ID string }
		r.Must(json.Unmarshal([]byte(r.server().Ask(http.MethodPut, "/v1/session/create", `{"NodeChecks":[]}`)), &session))
		path += "&acquire=" + session.ID
	}
	r.server().Ask(http.MethodPut, path, "opaque")
}

func (r *fixture) wantUpgrade(call string, err error) {
	r.Helper()
	e, ok := errors.AsType[*consullock.ServerError](err)
	if !ok || e.Problem != consullock.ProblemFormat || !errors.Is(err, dlm.ErrInvalid) || !strings.Contains(err.Error(), "upgrade") {
		r.Errorf("%s = %v, want an error that says to upgrade", call, err)
	}
}

func testUnknownFormat(t *testing.T, list []*servers.Consul) {
	for _, c := range []struct {
		name, key string
		flags     int
		locked    bool
	}{
		{"holder", "k/lock", format2, true},
		{"waiter", "k/wait/o", format2, true},
		{"no session", "k/wait/o", format2, false},
		{"unknown name", "k/next/o", format2, true},
		{"unknown flag", "k/wait/o", 1<<8 | 1<<5 | 1, true},
		{"unreadable owner", "k/wait/=zz", 1<<8 | 1, true},
		{"unreadable value", "k/lock", 1<<8 | 1, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newFixture(t, list)
			r.putRecord(c.key, c.flags, c.locked)
			m := r.manager(nil)
			for _, opts := range []dlm.AcquireOptions{{NoWait: true}, {}, {Shared: true}, {Limit: 3}} {
				_, err := m.Acquire(r.Ctx(), "k", time.Minute, &opts)
				r.wantUpgrade(fmt.Sprintf("Acquire(%+v)", opts), err)
			}
			_, err := m.GetLock(r.Ctx(), "k")
			r.wantUpgrade("GetLock", err)
			r.server().Ask(http.MethodDelete, "/v1/kv/"+r.prefix+c.key, "")
			if left := r.tickets("k"); len(left) > 0 {
				t.Errorf("left behind: %+v", left)
			}
			r.Release(r.Acquire(m, "k", time.Minute))
		})
	}
}

// A newer client's record blocks only the requests that come after it.
func testUnknownFormatBehindHolder(t *testing.T, list []*servers.Consul) {
	r := newFixture(t, list)
	a, b := r.manager(nil), r.manager(nil)
	l := r.Acquire(a, "k", time.Minute)
	earlier := r.queue(b, "k", time.Minute)
	r.putRecord("k/wait/newer", format2, true)
	_, err := b.AcquireLock(r.Ctx(), "k", time.Minute)
	r.wantUpgrade("AcquireLock", err)
	_, err = b.ListLocks(r.Ctx(), "", "", 0)
	r.wantUpgrade("ListLocks", err)
	r.Must(l.Extend(r.Ctx(), time.Hour))
	r.Release(l)
	r.Release(r.Await(earlier, "the waiter ahead of the unknown record"))
}
