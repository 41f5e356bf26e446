package state

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/memlock"
)

// Every result, event and listing must equal that of the reference model.
func TestAgreesWithMemlock(t *testing.T) {
	t.Parallel()
	for seed := range uint64(longtest.Pick(15, 500)) {
		synctest.Test(t, func(t *testing.T) { compareWithMemlock(t, seed) })
	}
}

func compareWithMemlock(t *testing.T, seed uint64) {
	rnd, s := rand.New(rand.NewPCG(seed, 0)), newStepper()
	model, err := memlock.New(memlock.NewStore(), &memlock.Options{LivenessWindow: 4 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	delivered := make(chan driver.Event, 100)
	go model.Listen(t.Context(), "m", func(e driver.Event) { delivered <- e })
	<-delivered
	for step := range 400 {
		pause := time.Duration(rnd.IntN(3)) * 100 * time.Millisecond
		time.Sleep(pause)
		s.at += pause
		op := randomOp(rnd, s.Machine, step)
		got := s.apply(op)
		want := Outcome{Index: got.Index, Results: []Result{applyToModel(model, op)}}
		for synctest.Wait(); len(delivered) > 0; {
			want.Events = append(want.Events, Event{"m", <-delivered})
		}
		if !reflect.DeepEqual(withoutWording(got), withoutWording(want)) {
			t.Fatalf("seed %d, step %d: %+v\ngot  %+v %#v\nwant %+v %#v", seed, step, op, got, got.Results[0].Err, want, want.Results[0].Err)
		}
		if step%37 == 0 {
			if s.Machine, err = Load(s.Snapshot().Encode()); err != nil {
				t.Fatal(err)
			}
		}
		q := Query{Prefix: pick(rnd, "", "", "a", "b"), After: pick(rnd, "", "", "a", "aa"), Limit: pick(rnd, 1, 9, 9)}
		if keys, _ := model.List(t.Context(), q.Prefix, q.After, q.Limit); !reflect.DeepEqual(s.Query(q), keys) {
			t.Fatalf("seed %d, step %d: %+v\ngot  %+v\nwant %+v", seed, step, q, s.Query(q), keys)
		}
	}
}

func pick[T any](rnd *rand.Rand, from ...T) T { return from[rnd.IntN(len(from))] }

func withoutWording(o Outcome) Outcome {
	r := &o.Results[0]
	if _, typed := errors.AsType[*driver.LimitError](r.Err); !typed && errors.Is(r.Err, driver.ErrInvalid) {
		r.Err = driver.ErrInvalid
	}
	return o
}

func randomOp(rnd *rand.Rand, m *Machine, step int) Op {
	op := acquireOp(pick(rnd, "a", "ab", "b", "p"), fmt.Sprint("o", rnd.IntN(6)))
	op.TTL, op.Enqueue = time.Duration(1+rnd.IntN(8))*time.Second, rnd.IntN(5) > 0
	op.Party = pick(rnd, op.Owner, op.Owner, op.Owner, "o0", "")
	if op.Key == "p" || rnd.IntN(30) == 0 {
		op.Limit = pick(rnd, 2, 2, 3, 4)
	} else if rnd.IntN(3) == 0 {
		op.Mode = driver.Shared
	}
	if r := m.owners[ownerKey{m.keys[op.Key], op.Owner}]; r != nil {
		op.Token = pick(rnd, r.id, r.id, r.id+1, 0)
	}
	switch kind := Kind(rnd.IntN(20)); {
	case kind == AcquireAll:
		op = acquireAllOp(fmt.Sprint("all", step/30), op.Key, "c")
	case kind == Resize && op.Limit > 1:
		op.Kind, op.From, op.Enqueue = Resize, pick(rnd, 2, 3), true
	case kind >= Extend && kind <= ForceRelease:
		op.Kind = kind
	case kind > 17:
		op.Kind = Release
	}
	op.TicketLife, op.After = 3*time.Second, m.endings
	return op
}

func applyToModel(b *memlock.Backend, op Op) (r Result) {
	ctx, lease := context.Background(), driver.Lease{Key: op.Key, Owner: op.Owner, Token: op.Token, TTL: op.TTL}
	switch op.Kind {
	case Acquire:
		lease, r.Err = b.Acquire(ctx, op.Request)
	case Resize:
		lease, r.Err = b.Resize(ctx, op.Request, op.From)
	case AcquireAll:
		r.Leases, r.Err = b.AcquireAll(ctx, op.Requests)
	case Extend:
		batch := []driver.Renewal{{Lease: lease}}
		b.Extend(ctx, batch)
		r.Err = batch[0].Err
	case Release:
		r.Err = b.Release(ctx, lease)
	case Downgrade:
		r.Err = b.Downgrade(ctx, lease)
	case ForceRelease:
		r.Removed, r.Err = b.ForceRelease(ctx, op.Key, op.Token)
	}
	if r.Err == nil && op.Kind <= Resize {
		r.Leases = []driver.Lease{lease}
	}
	return r
}
