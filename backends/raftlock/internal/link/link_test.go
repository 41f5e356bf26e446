package link

import (
	"context"
	"errors"
	"net"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/driver"
)

func connect(s *Server) *Client {
	near, far := net.Pipe()
	up := make(chan *Client)
	go s.Serve(far, "node")
	go Run(near, time.Second, func(c *Client) { up <- c })
	return <-up
}

func withdrawal(owner string) Request {
	return Request{Ops: []state.Op{{Kind: state.Release, Request: driver.Request{Key: "k", Owner: owner}}}}
}

func TestNewLinkCancelsCallsOfTheOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewServer(t.Context(), time.Second, nil)
		go func() {
			if _, sent, err := connect(s).Do(context.Background(), withdrawal("old")); !sent || !errors.Is(err, ErrBroken) {
				t.Errorf("call on the old link: sent %v, error %v", sent, err)
			}
		}()
		synctest.Wait()
		c := connect(s)
		for _, owner := range []string{"a", "b"} {
			go c.Do(t.Context(), withdrawal(owner))
			synctest.Wait()
		}
		if ops := s.Next(nil).Ops; len(ops) != 2 || ops[0].Owner != "a" || ops[1].Owner != "b" {
			t.Errorf("the batch is %+v, want the two calls of the new link in order", ops)
		}
	})
}

func TestReadsDoNotDelayWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const perRead = 100 * time.Millisecond
		t.Cleanup(func() { time.Sleep(time.Minute) })
		s := NewServer(t.Context(), time.Second, func(state.Query) []driver.KeyInfo {
			time.Sleep(perRead)
			return nil
		})
		c := connect(s)
		for range 100 {
			go c.Do(t.Context(), Request{Query: &state.Query{Exact: true}})
		}
		synctest.Wait()
		s.Respond(s.Next(nil), state.Outcome{})
		go func() { s.Respond(s.Next(nil), state.Outcome{Results: make([]state.Result, 1)}) }()
		start := time.Now()
		if _, _, err := c.Do(t.Context(), withdrawal("o")); err != nil || time.Since(start) > perRead {
			t.Errorf("the write waited for %d reads: %v", time.Since(start)/perRead, err)
		}
	})
}

func TestCanceledScansDoNotPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewServer(t.Context(), time.Hour, func(state.Query) []driver.KeyInfo { return nil })
		c := connect(s)
		scan := func() (sent bool) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()
			_, sent, _ = c.Do(ctx, Request{Query: new(state.Query)})
			return sent
		}
		for i := range 100 {
			if sent := scan(); sent != (i < maxScans) {
				t.Fatalf("scan %d: sent is %v while the leader has answered none", i, sent)
			}
		}
		s.Respond(s.Next(nil), state.Outcome{})
		if !scan() {
			t.Error("the responses freed no slot")
		}
	})
}

func TestSlowSubscriptionEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewServer(t.Context(), time.Second, nil)
		c := connect(s)
		err := c.Listen(t.Context(), "", func(e driver.Event) {
			if e.Kind == driver.EventUp {
				s.Respond(new(Batch), state.Outcome{Events: make([]state.Event, maxBacklog+1)})
				time.Sleep(time.Minute)
			}
		})
		if !errors.Is(err, errOverflow) || c.Broken() {
			t.Errorf("Listen returned %v; link broken: %v", err, c.Broken())
		}
	})
}

// fuzzLayout checks that the sample, and whatever decodes, survives encoding.
func fuzzLayout[T any](f *testing.F, sample *T, layout func(*T, *wire.Codec)) {
	encode := func(v *T) []byte { return wire.Append(nil, func(c *wire.Codec) { layout(v, c) }) }
	decode := func(data []byte) (*T, error) {
		v := new(T)
		return v, wire.Decode(data, func(c *wire.Codec) { layout(v, c) })
	}
	if got, err := decode(encode(sample)); err != nil || !reflect.DeepEqual(got, sample) {
		f.Fatalf("decoded %+v, %v; want %+v", got, err, sample)
	}
	f.Add(encode(sample))
	f.Fuzz(func(t *testing.T, data []byte) {
		if v, err := decode(data); err == nil {
			if again, err := decode(encode(v)); err != nil || !reflect.DeepEqual(encode(again), encode(v)) {
				t.Errorf("%+v became %+v, %v", v, again, err)
			}
		}
	})
}

func FuzzRequest(f *testing.F) {
	query := &state.Query{Prefix: "p", After: "a", Exact: true, Limit: 2}
	fuzzLayout(f, &Request{id: 1, Ops: withdrawal("o").Ops, Query: query}, (*Request).layout)
}

func FuzzResponse(f *testing.F) {
	lease := driver.Lease{Key: "k", Owner: "o", Token: 1, TTL: 2, Mode: driver.Shared}
	holders := []driver.HolderInfo{{Owner: "o", Token: 1, Mode: driver.Shared, TTL: 2, Held: 3, Remaining: 4}}
	lost := &driver.LostError{Key: "k", Token: 1, Reason: driver.ReasonGone}
	fuzzLayout(f, &Response{
		id: 1, Index: 2, Err: NewRemoteError(state.ErrCapacity),
		Results: []state.Result{
			{Leases: []driver.Lease{lease}, Removed: holders, EndedAt: 3},
			{Err: &driver.HeldError{Key: "k", Holder: "o", Token: 1, Remaining: 2, Position: 3, Ticket: 4}},
			{Err: &driver.LimitError{Key: "k", Want: 1, Have: 2}},
			{Err: &driver.DeadlockError{Circle: []driver.DeadlockWait{{Owner: "o", Key: "k"}}}},
		},
		Keys:   []driver.KeyInfo{{Key: "k", Limit: 1, Holders: holders, Waiters: []driver.WaiterInfo{{Owner: "w", Mode: 1, Waiting: 2}}}},
		events: []state.Event{{Manager: "m", Event: driver.Event{Kind: driver.EventLost, Ticket: 1, Lease: lease, Err: lost}}},
	}, (*Response).layout)
}
