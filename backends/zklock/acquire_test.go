package zklock

import (
	"errors"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/driver"
)

// A session that ends between the answer to a creation and its use leaves nothing
// to be granted.
func TestNothingIsGrantedAfterTheSession(t *testing.T) {
	t.Parallel()
	b := unreached(t)
	a := acquisition{b: b, req: driver.Request{Key: "k", Owner: "owner", TTL: time.Minute}}
	n := parseName("x1-0000000000000000-owner-0000000000")
	b.mu.Lock()
	a.s = b.sessions[0]
	a.s.life = lifetime{timeout: time.Hour, dialed: time.Now()}
	a.t = a.s.useTicket(ticketID{"k", "owner"}, 0)
	a.t.setNode(n, 7)
	b.mu.Unlock()
	if lease, err := a.grant(); err != nil || lease.Token != 7 {
		t.Errorf("%+v, %v; want a grant with token 7", lease, err)
	}
	b.mu.Lock()
	a.s.expire()
	a.t.setNode(n, 7)
	b.mu.Unlock()
	if lease, err := a.grant(); !errors.Is(err, errChanged) {
		t.Errorf("%+v, %v; want no grant", lease, err)
	}
}

// A call that has made a node and failed later does not say that it had no effect,
// as long as the node is there; a call that has made none does.
func TestNodeThatWasMadeIsNoRefusal(t *testing.T) {
	t.Parallel()
	b := unreached(t)
	a := acquisition{b: b, t: &ticket{s: &session{b: b}}}
	held := &driver.HeldError{}
	for _, c := range []struct {
		name       string
		made       bool
		node       *node
		err        error
		wantUnsure bool
	}{
		{"not connected", true, &node{}, classify(zk.ErrNoServer, ""), true},
		{"no right to look", true, &node{}, classify(zk.ErrNoAuth, "/dlm"), true},
		{"withdrawn again", true, nil, classify(zk.ErrNoServer, ""), false},
		{"made by an earlier call", false, &node{}, classify(zk.ErrNoAuth, "/dlm"), false},
		{"refused", true, &node{}, held, false},
		{"granted", true, &node{}, nil, false},
	} {
		a.created, a.t.node = c.made, c.node
		got := a.outcome(c.err)
		if c.wantUnsure {
			if !errors.Is(got, errNoReply) || errors.Is(got, driver.ErrNotApplied) || errors.Is(got, driver.ErrInvalid) {
				t.Errorf("%s: %v", c.name, got)
			}
		} else if !errors.Is(got, c.err) || errors.Is(got, errNoReply) {
			t.Errorf("%s: %v, want %v", c.name, got, c.err)
		}
	}
}
