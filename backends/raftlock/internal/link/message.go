// Package link carries lock calls from a node to the leader, and responses and
// events back. The leader's own calls take the same path over an in-process pipe.
//
// Calls on a link reach the log in order. A link lasts at most one term, and a
// node's new link replaces its old one. So an attempt whose outcome is unknown
// is applied before its retry, or never.
//
// A node may open a second link for queries, whose responses can be large.
package link

import (
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/driver"
)

const (
	maxRequestSize  = 4 << 20
	maxResponseSize = 64 << 20
	// maxInFlight bounds the calls that a client has sent and still waits for.
	maxInFlight = 4096
	// maxScans bounds those that read many keys. The leader runs them one by one.
	maxScans = 4
)

var (
	requestFormat  = wire.Format{Name: "forwarded request", Magic: "Q", Version: 1}
	responseFormat = wire.Format{Name: "leader response", Magic: "R", Version: 1}
)

// Request is one call. The leader responds after it has committed an entry with
// the Ops, even if there are none. That makes the Query linearizable.
type Request struct {
	id    uint64
	Ops   []state.Op
	Query *state.Query
}

// Response is a message from the leader. With id 0 it carries events, or only
// shows that the link is alive.
type Response struct {
	id      uint64
	Index   uint64 // of the entry
	Results []state.Result
	Keys    []driver.KeyInfo
	Err     error // if not nil, Results and Keys are missing
	events  []state.Event
}

func (r *Request) layout(c *wire.Codec) {
	wire.Int(c, &r.id)
	wire.Slice(c, &r.Ops, (*state.Op).Layout)
	wire.Optional(c, &r.Query, func(q *state.Query, c *wire.Codec) {
		wire.String(c, &q.Prefix)
		wire.String(c, &q.After)
		wire.Bool(c, &q.Exact)
		wire.Int(c, &q.Limit)
	})
}

func (r *Response) layout(c *wire.Codec) {
	wire.Int(c, &r.id)
	wire.Int(c, &r.Index)
	wire.Slice(c, &r.Results, resultLayout)
	wire.Slice(c, &r.Keys, keyLayout)
	errorLayout(&r.Err, c)
	wire.Slice(c, &r.events, eventLayout)
}

func resultLayout(r *state.Result, c *wire.Codec) {
	wire.Slice(c, &r.Leases, leaseLayout)
	wire.Slice(c, &r.Removed, holderLayout)
	wire.Int(c, &r.EndedAt)
	errorLayout(&r.Err, c)
}

func eventLayout(e *state.Event, c *wire.Codec) {
	wire.String(c, &e.Manager)
	wire.Int(c, &e.Kind)
	wire.Int(c, &e.Ticket)
	leaseLayout(&e.Lease, c)
	errorLayout(&e.Err, c)
}

func leaseLayout(l *driver.Lease, c *wire.Codec) {
	wire.String(c, &l.Key)
	wire.String(c, &l.Owner)
	wire.Int(c, &l.Token)
	wire.Int(c, &l.TTL)
	wire.Int(c, &l.Mode)
}

func keyLayout(k *driver.KeyInfo, c *wire.Codec) {
	wire.String(c, &k.Key)
	wire.Int(c, &k.Limit)
	wire.Slice(c, &k.Holders, holderLayout)
	wire.Slice(c, &k.Waiters, func(w *driver.WaiterInfo, c *wire.Codec) {
		wire.String(c, &w.Owner)
		wire.Int(c, &w.Mode)
		wire.Int(c, &w.Waiting)
	})
}

func holderLayout(h *driver.HolderInfo, c *wire.Codec) {
	wire.String(c, &h.Owner)
	wire.Int(c, &h.Token)
	wire.Int(c, &h.Mode)
	wire.Int(c, &h.TTL)
	wire.Int(c, &h.Held)
	wire.Int(c, &h.Remaining)
}
