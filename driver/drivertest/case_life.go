package drivertest

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

var lifeCases = []Case{
	{
		Name: "Backend/PropertiesMakeSense", Guarantee: "the contract of Properties",
		Why: "package dlm computes deadlines and poll intervals from them",
		run: propertiesMakeSense,
	},
	{
		Name: "Backend/ClosedBackendRefuses", Guarantee: "shutdown, the contract of Close",
		Why: "a call after Close would use what was freed, or hang",
		run: closedBackendRefuses,
	},
	{
		Name: "Backend/CloseKeepsGrants", Guarantee: "the contract of Close",
		Why: "closing a client must not release locks that are still in use",
		run: closeKeepsGrants,
	},
	{
		Name: "Backend/Storm", Guarantee: "mutual exclusion, rising tokens, cleanup after a failed acquisition, ownership, waiting",
		Why: "races between calls show only under load",
		run: storm,
	},
}

func propertiesMakeSense(e *env) {
	cl := e.open()
	p := cl.backend.Properties()
	switch {
	case p.Name == "":
		e.fatalf("the backend has no name")
	case p.MinTTL < 0 || p.LivenessWindow < 0 || p.PollInterval < 0:
		e.fatalf("a duration is negative: %+v", p)
	case p.MinTTL > time.Minute:
		e.fatalf("MinTTL is %v, want at most a minute", p.MinTTL)
	case p.Tokens > driver.TokensClock:
		e.fatalf("unknown token strength %d", p.Tokens)
	case p != e.open().backend.Properties():
		e.fatalf("two clients of one store have different properties: %+v", p)
	}
	// The shortest TTL must be accepted. A quorum can need several attempts, because the
	// lease may expire before a majority responds.
	e.eventuallyWithin(e.patience, "the shortest TTL is granted", func() bool {
		_, err := cl.acquire(driver.Request{Key: "k", Owner: "a", TTL: max(p.MinTTL, time.Millisecond)})
		if errors.Is(err, driver.ErrInvalid) || errors.Is(err, errors.ErrUnsupported) {
			e.fatalf("the shortest TTL is refused: %w", err)
		}
		return err == nil
	})
	cl.withdraw("k", "a")
	if q := cl.backend.Properties(); p != q {
		e.fatalf("the properties changed from %+v to %+v", p, q)
	}
}

func closedBackendRefuses(e *env) {
	cl, other := e.open(), e.open()
	lease := cl.grant(driver.Request{Key: "k", Owner: "a"})
	cl.mustRelease(lease)
	for range 2 {
		if err := cl.backend.Close(); err != nil {
			e.fatalf("Close: %w", err)
		}
	}
	closed := func(what string, err error) {
		if !errors.Is(err, driver.ErrClosed) {
			e.fatalf("%s after Close: %v, want ErrClosed", what, err)
		}
	}
	_, err := cl.acquire(driver.Request{Key: "k", Owner: "b", Enqueue: true})
	closed("Acquire", err)
	batch := []driver.Renewal{{Lease: lease}, {Lease: lease}}
	cl.extendAll(batch)
	closed("Extend", batch[0].Err)
	closed("Extend, second entry", batch[1].Err)
	closed("Release", cl.release(lease))
	closed("withdrawing", cl.release(driver.Lease{Key: "k", Owner: "b"}))
	if in, ok := driver.As[driver.Inspector](cl.backend); ok {
		_, err := in.Inspect(e.within(e.patience), "k")
		closed("Inspect", err)
		_, err = in.List(e.within(e.patience), "", "", 0)
		closed("List", err)
	}
	if f, ok := driver.As[driver.Forcer](cl.backend); ok {
		_, err := f.ForceRelease(e.within(e.patience), "k", 0)
		closed("ForceRelease", err)
	}
	if n, ok := driver.As[driver.Notifier](cl.backend); ok {
		closed("Listen", n.Listen(e.within(e.patience), "m", func(driver.Event) {}))
	}
	if d, ok := driver.As[driver.Downgrader](cl.backend); ok {
		closed("Downgrade", d.Downgrade(e.within(e.patience), lease))
	}
	if r, ok := driver.As[driver.Resizer](cl.backend); ok {
		closed("Resize", second(r.Resize(e.within(e.patience), driver.Request{Key: "p", Owner: "b", TTL: e.long, Limit: 3, Enqueue: true}, 2)))
	}
	if m, ok := driver.As[driver.MultiAcquirer](cl.backend); ok {
		closed("AcquireAll", second(m.AcquireAll(e.within(e.patience), forAll("b", e.together(2), e.long))))
	}
	// The other clients do not notice.
	other.mustRelease(other.grant(driver.Request{Key: "k", Owner: "c"}))
}

func closeKeepsGrants(e *env) {
	a, b := e.open(), e.open()
	if e.props.SessionLeases {
		// Closing a session may end its own grants, but not those of other sessions.
		lease := b.grant(driver.Request{Key: "k", Owner: "b"})
		if err := a.backend.Close(); err != nil {
			e.fatalf("Close: %w", err)
		}
		b.mustExtend(lease, e.long)
		b.mustRelease(lease)
		return
	}
	lease := a.grant(driver.Request{Key: "k", Owner: "a"})
	if err := a.backend.Close(); err != nil {
		e.fatalf("Close: %w", err)
	}
	b.refuse(driver.Request{Key: "k", Owner: "b"})
	// Another client can renew and release the grant.
	b.mustExtend(lease, e.long)
	b.mustRelease(lease)
}

// storm makes random concurrent calls on a few keys. The history checks the
// responses.
func storm(e *env) {
	callers, rounds := longtest.Pick(12, 24), longtest.Pick(10, 30)
	clients := []*client{e.open(), e.open(), e.open()}
	keys := []string{"k1", "k2", "k3"}
	seed := rand.Uint64()
	g := e.group()
	for i := range callers {
		cl := clients[i%len(clients)]
		g.start(func() {
			rnd := rand.New(rand.NewPCG(seed, uint64(i)))
			for range rounds {
				if err := e.stormRound(rnd, cl, keys[rnd.IntN(len(keys))]); err != nil {
					e.fatalf("seed %d: %w", seed, err)
				}
			}
		})
	}
	g.wait()
	// A cancelled request may have reached the store late, but its grant must expire.
	for _, key := range keys {
		req := driver.Request{Key: key, Owner: e.name("after")}
		e.eventuallyWithin(stormTTL(e), "key "+key+" is free after the storm", func() bool {
			lease, err := clients[0].acquire(req)
			return err == nil && clients[0].release(lease) == nil
		})
	}
}

// stormTTL outlasts every round of a storm, but not the suite's patience.
func stormTTL(e *env) time.Duration { return max(10*time.Second, 5*e.unit) }

func (e *env) stormRound(rnd *rand.Rand, cl *client, key string) error {
	req := driver.Request{Key: key, Owner: e.name("owner"), TTL: stormTTL(e), Limit: 1, Enqueue: rnd.IntN(3) > 0}
	if key == "k2" && e.props.SharedMode && rnd.IntN(3) > 0 {
		req.Mode = driver.Shared
	}
	if key == "k3" && e.props.Permits {
		req.Limit = 3
	}
	var lease driver.Lease
	var err error
	for range 1 + rnd.IntN(5) {
		ctx, cancel := context.WithTimeout(context.Background(), e.patience)
		if rnd.IntN(8) == 0 {
			// Cancel the call at a random moment.
			time.AfterFunc(time.Duration(rnd.IntN(300))*time.Microsecond, cancel)
		}
		lease, err = cl.backend.Acquire(ctx, req)
		cancel()
		if err == nil {
			break
		}
		if !errors.Is(err, driver.ErrHeld) && !errors.Is(err, context.Canceled) {
			return err
		}
		time.Sleep(time.Duration(rnd.IntN(2000)) * time.Microsecond)
	}
	if err != nil || rnd.IntN(6) == 0 {
		return cl.release(driver.Lease{Key: key, Owner: req.Owner})
	}
	if rnd.IntN(3) == 0 {
		if _, err := cl.extend(lease, stormTTL(e)); err != nil {
			return err
		}
	}
	time.Sleep(time.Duration(rnd.IntN(500)) * time.Microsecond)
	if err := cl.release(lease); err != nil {
		return err
	}
	if rnd.IntN(4) == 0 {
		if err := cl.release(lease); !errors.Is(err, driver.ErrLost) {
			return errors.Join(errors.New("a second Release did not return ErrLost"), err)
		}
	}
	return nil
}
