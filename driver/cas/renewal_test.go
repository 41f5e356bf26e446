package cas_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/longtest"
)

// network gives its clients a slowness that can change.
type network struct {
	*server
	how atomic.Pointer[slowness]
}

func newNetwork() *network {
	n := &network{server: newServer()}
	n.how.Store(new(slowness))
	return n
}

type networkClient struct {
	*conn
	n *network
}

func (n *network) connect() networkClient { return networkClient{&conn{server: n.server}, n} }

func (n *network) manager(t *testing.T) *dlm.Manager {
	return manage(t, open(t, n.connect(), cas.Options{}))
}

func (c networkClient) Get(ctx context.Context, key string) (cas.Record, error) {
	return slow{c.conn, *c.n.how.Load(), new(atomic.Int32)}.Get(ctx, key)
}

func (c networkClient) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	return slow{c.conn, *c.n.how.Load(), new(atomic.Int32)}.Put(ctx, version, w)
}

func isRenewalRecord(key string) bool { return strings.HasPrefix(key, "~renewal/") }

// Each holder has its own manager with the default settings.
func TestHoldersOfOneKeyKeepItOnASlowStore(t *testing.T) {
	t.Parallel()
	type size struct {
		holders int
		how     slowness
	}
	sizes := longtest.Pick(
		[]size{{8, slownesses["slow responses"]}, {8, slownesses["slow writes"]}},
		[]size{
			{5, slownesses["slow responses"]},
			{16, slowness{response: time.Second}},
			{30, slowness{response: 500 * time.Millisecond}},
			{30, slownesses["slow responses"]},
			{30, slownesses["slow writes"]},
		})
	for _, size := range sizes {
		for mode, opts := range map[string]dlm.AcquireOptions{"readers": {Shared: true}, "permits": {Limit: size.holders}} {
			for _, start := range []string{"before it is slow", "while it is slow", "by a hand-over"} {
				if start == "by a hand-over" && !opts.Shared {
					continue
				}
				t.Run(fmt.Sprintf("%v/%s/%s", size, mode, start), func(t *testing.T) {
					t.Parallel()
					synctest.Test(t, func(t *testing.T) {
						n := newNetwork()
						writer := n.open(t)
						var exclusive driver.Lease
						switch start {
						case "while it is slow":
							n.how.Store(&size.how)
						case "by a hand-over":
							exclusive = acquire(t, writer, "k", "writer", time.Hour)
						}
						locks := make([]*dlm.Lock, size.holders)
						var acquiring sync.WaitGroup
						for i := range locks {
							m := n.manager(t)
							acquiring.Go(func() {
								var err error
								if locks[i], err = m.Acquire(t.Context(), "k", slowTTL, &opts); err != nil {
									t.Error(err)
								}
							})
						}
						time.Sleep(time.Second)
						n.how.Store(&size.how)
						if exclusive.Token != 0 {
							time.Sleep(20 * time.Second)
							release(t, writer, exclusive)
						}
						began := time.Now()
						acquiring.Wait()
						t.Log("all hold the key after", time.Since(began))
						if t.Failed() {
							return
						}
						if took := time.Since(began); exclusive.Token != 0 && took > slowTTL {
							t.Errorf("the last hand-over was confirmed after %v", took)
						}

						// dlm run stops its command with a third of the time left.
						for range 180 {
							time.Sleep(time.Second)
							for i, lock := range locks {
								if left := time.Until(lock.Deadline()); left < slowTTL/3 {
									t.Fatalf("holder %d has %v left after %v: %v", i, left, time.Since(began), lock.Err())
								}
							}
						}
						list, err := n.open(t).List(t.Context(), "", "", 0)
						if err != nil || len(list) != 1 || len(list[0].Holders) != size.holders {
							t.Errorf("List: %+v, %v", list, err)
						}
						n.how.Store(new(slowness))
						for _, lock := range locks {
							if err := lock.Release(t.Context()); err != nil {
								t.Error(err)
							}
						}
						time.Sleep(time.Minute)
						wantKeys(t, n.server)
					})
				})
			}
		}
	}
}

// apart is a reader that loses every race for its key's record.
type apart struct {
	*conn
	holder *cas.Backend
	lease  driver.Lease
	// onRenewal, if set, replaces the write of the renewal record.
	onRenewal func(send func() (cas.Record, error)) (cas.Record, error)
}

func newApart(t *testing.T) *apart {
	t.Helper()
	a := &apart{conn: &conn{server: newServer()}}
	a.holder = open(t, a.conn, cas.Options{})
	req := request("k", "holder", slowTTL)
	req.Mode = driver.Shared
	var err error
	if a.lease, err = a.holder.Acquire(t.Context(), req); err != nil {
		t.Fatal(err)
	}
	a.visit(t)
	a.onPut = func(w cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
		switch {
		case !isRenewalRecord(w.Key):
			time.Sleep(100 * time.Millisecond)
			return cas.Record{}, cas.ErrConflict
		case a.onRenewal != nil:
			return a.onRenewal(send)
		}
		return send()
	}
	t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the hooks finish
	return a
}

// visit has another reader come and go.
func (a *apart) visit(t *testing.T) {
	t.Helper()
	req := request("k", "visitor", slowTTL)
	req.Mode = driver.Shared
	b := a.open(t)
	lease, err := b.Acquire(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	release(t, b, lease)
}

func (a *apart) renew(t *testing.T) error {
	return within(t, slowTTL, func(ctx context.Context) error { return extend(ctx, a.holder, a.lease) })
}

// renewTimes renews every ten seconds.
func (a *apart) renewTimes(t *testing.T, n int) {
	t.Helper()
	for range n {
		time.Sleep(10 * time.Second)
		if err := a.renew(t); err != nil {
			t.Fatal(err)
		}
	}
}

func TestLeaseThatIsRenewedApartLastsItsTTL(t *testing.T) {
	t.Parallel()
	for _, rival := range []string{"new", "running"} {
		t.Run(rival, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newApart(t)
				b := a.open(t)
				free := func() bool {
					if rival == "new" {
						b = a.open(t)
					}
					return isFree(t, b)
				}
				for range 5 {
					a.renewTimes(t, 1)
					if free() {
						t.Fatal("the key is free after a renewal")
					}
				}
				time.Sleep(slowTTL - 1)
				if free() {
					t.Fatal("the key is free before the TTL has passed")
				}
				time.Sleep(time.Nanosecond)
				if !free() {
					t.Error("the key is held after the TTL")
				}
			})
		})
	}
}

func TestRenewalApartThatMustNotCount(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*testing.T, *apart){
		"forced release": func(t *testing.T, a *apart) {
			if _, err := a.open(t).ForceRelease(t.Context(), "k", 0); err != nil {
				t.Fatal(err)
			}
		},
		"deleted record": func(_ *testing.T, a *apart) { a.delete("k") },
		"it arrives after the lease's end": func(t *testing.T, a *apart) {
			time.Sleep(slowTTL / 2)
			a.onRenewal = func(send func() (cas.Record, error)) (cas.Record, error) {
				time.Sleep(slowTTL / 2)
				acquire(t, a.open(t), "k", "rival", time.Hour)
				return send()
			}
		},
		"another server takes it": func(_ *testing.T, a *apart) {
			a.onRenewal = func(send func() (cas.Record, error)) (cas.Record, error) {
				rec, err := send()
				rec.Server = "replica"
				return rec, err
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newApart(t)
				// On a store this slow, the holder does not try the key's record first.
				_, _ = enqueue(t.Context(), open(t, &conn{server: a.server}, cas.Options{LivenessWindow: time.Hour}), "rival")
				a.delay = time.Second
				a.renewTimes(t, 2)
				prepare(t, a)
				if err := a.renew(t); err == nil {
					t.Error("the renewal counted")
				}
			})
		})
	}
}

// The holder expects that the write which has defeated its own has covered its grant.
func TestRenewalApartNeedsAnEarlierCover(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]time.Duration{"covered": 6 * time.Second, "not covered": 9 * time.Second, "covered too late": 9 * time.Second} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNetwork()
				holder := open(t, n.connect(), cas.Options{})
				lease := acquire(t, holder, "k", "holder", slowTTL)
				if name != "covered" {
					n.locked(func() { // as an older release writes
						rec := n.records["k"]
						rec.Version = "older"
						rec.Data = []byte(strings.Replace(string(rec.Data), `"sequence":1`, `"sequence":2`, 1))
						n.set("k", rec)
					})
				}
				if name != "not covered" {
					_, _ = enqueue(t.Context(), n.open(t), "waiter")
				}
				n.how.Store(&slowness{response: 3 * time.Second})
				began := time.Now()
				if err := extend(t.Context(), holder, lease); err != nil || time.Since(began) != want {
					t.Errorf("it returned %v after %v, want %v", err, time.Since(began), want)
				}
			})
		})
	}
}

// single is a client whose requests take turns on one connection.
type single struct {
	networkClient
	turn chan struct{}
}

func (s single) Get(ctx context.Context, key string) (cas.Record, error) {
	s.turn <- struct{}{}
	defer func() { <-s.turn }()
	return s.networkClient.Get(ctx, key)
}

func (s single) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	s.turn <- struct{}{}
	defer func() { <-s.turn }()
	return s.networkClient.Put(ctx, version, w)
}

// dlm run has one connection, and stops its command if a renewal takes a third of the TTL.
func TestFirstContendedRenewalTakesThreeRequests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork()
		holder := open(t, single{n.connect(), make(chan struct{}, 1)}, cas.Options{})
		lease := acquire(t, holder, "k", "holder", slowTTL)
		time.Sleep(slowTTL / 3)
		_, _ = enqueue(t.Context(), n.open(t), "waiter")
		n.how.Store(&slowness{response: 3 * time.Second})
		began := time.Now()
		if err := extend(t.Context(), holder, lease); err != nil || time.Since(began) != 9*time.Second {
			t.Errorf("it returned %v after %v", err, time.Since(began))
		}
	})
}

// endForOlderReleases returns when a client that knows no renewal records ends the first grant.
func endForOlderReleases(t *testing.T, s *server) time.Time {
	t.Helper()
	var rec cas.Record
	s.locked(func() { rec = s.records["k"] })
	var record struct {
		Format int
		Grants []struct{ Left, Due int64 }
	}
	if err := json.Unmarshal(rec.Data, &record); err != nil || record.Format != 1 || record.Grants[0].Due != 0 {
		t.Fatalf("%s: %v", rec.Data, err)
	}
	return rec.Written.Add(time.Duration(record.Grants[0].Left))
}

func TestOlderReleasesSeeEveryRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newApart(t)
		const visits = 20
		for i := 0; ; i++ {
			if i < visits {
				a.visit(t)
			}
			time.Sleep(10 * time.Second)
			promised := time.Now().Add(slowTTL)
			if err := a.renew(t); err != nil {
				if i < visits {
					t.Errorf("renewal %d: %v", i, err)
				}
				return // nobody has restarted the cover
			}
			if end := endForOlderReleases(t, a.server); end.Before(promised) {
				t.Fatalf("an older release ends renewal %d %v early", i, promised.Sub(end))
			}
		}
	})
}

func TestCleanupSparesLeaseThatIsRenewedApart(t *testing.T) {
	t.Parallel()
	for name, clean := range map[string]func(*testing.T, *apart){
		"close": func(t *testing.T, a *apart) {
			b := a.open(t)
			isFree(t, b)
			synctest.Wait()
			_ = b.Close()
		},
		"quota": func(t *testing.T, a *apart) {
			full := open(t, &quota{conn: &conn{server: a.server}}, cas.Options{})
			if _, err := full.Acquire(t.Context(), request("new", "a", slowTTL)); !errors.Is(err, cas.ErrFull) {
				t.Errorf("Acquire: %v", err)
			}
		},
		"sweep": func(t *testing.T, a *apart) { a.open(t).Sweep(time.Now()) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newApart(t)
				a.renewTimes(t, 4)
				clean(t, a)
				if isFree(t, a.open(t)) {
					t.Error("the key is free")
				}
			})
		})
	}
}

// The store stamps a write when it arrives, and shows it only after a slow commit. A new
// process counts the hand-over from that stamp.
func TestHandOverWithASlowCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		holder, c := s.open(t), &conn{server: s}
		heir := open(t, c, cas.Options{})
		lease := acquire(t, holder, "k", "holder", time.Hour)
		_, _ = enqueue(t.Context(), heir, "heir")
		_, _ = enqueue(t.Context(), s.open(t), "rival")
		release(t, holder, lease)
		s.locked(func() {
			rec := s.records["k"]
			rec.Written = rec.Written.Add(-6 * time.Second)
			s.set("k", rec)
		})
		var rivalHolds sync.Once
		c.onPut = func(w cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
			if isRenewalRecord(w.Key) {
				time.Sleep(time.Second)
			} else {
				time.Sleep(6 * time.Second)
			}
			rivalHolds.Do(func() { acquire(t, s.open(t), "k", "rival", time.Hour) })
			return send()
		}
		if _, err := enqueue(t.Context(), heir, "heir"); !errors.Is(err, driver.ErrHeld) {
			t.Errorf("the heir got %v beside the rival", err)
		}
		time.Sleep(time.Minute)
	})
}

func TestRenewalFollowsAnAbandonedOneAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 3 * time.Second
		n := newNetwork()
		n.how.Store(&slowness{response: roundTrip})
		b := open(t, n.connect(), cas.Options{})
		req := driver.Request{Key: "k", Owner: "other", TTL: 30 * time.Second, Mode: driver.Shared, Limit: 1}
		_, otherErr := n.open(t).Acquire(t.Context(), req)
		req.Owner = "holder"
		lease, err := b.Acquire(t.Context(), req)
		if err := errors.Join(otherErr, err); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_ = extend(impatient, b, lease) // its write goes on
		err = extend(t.Context(), b, lease)
		if took := time.Since(began); err != nil || took != 2*roundTrip {
			t.Errorf("%v after %v, want a success after %v", err, took, 2*roundTrip)
		}
	})
}
