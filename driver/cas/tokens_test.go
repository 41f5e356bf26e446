package cas_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
)

// cycle acquires and releases the key "k", and returns the token.
func cycle(t *testing.T, b driver.Backend) int64 {
	t.Helper()
	lease := acquire(t, b, "k", "owner", time.Minute)
	release(t, b, lease)
	return lease.Token
}

func TestTokensRiseAfterDamage(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(s *server, backup map[string]cas.Record){
		"record deleted": func(s *server, _ map[string]cas.Record) { s.delete("k") },
		"record deleted, clock set back": func(s *server, _ map[string]cas.Record) {
			s.delete("k")
			s.locked(func() { s.offset = -time.Hour })
		},
		"floor deleted, clock set back": func(s *server, _ map[string]cas.Record) {
			s.delete(cas.FloorKey)
			s.locked(func() { // the block ends
				rec := s.records["k"]
				rec.Version, rec.Data = "edited", bytes.Replace(rec.Data, []byte(`"left":`), []byte(`"left":-`), 1)
				s.records["k"], s.offset = rec, -time.Hour
			})
		},
		"all deleted": func(s *server, _ map[string]cas.Record) {
			time.Sleep(time.Millisecond)
			s.delete("k", cas.FloorKey)
		},
		"failover to a lagging replica": func(s *server, backup map[string]cas.Record) {
			time.Sleep(time.Millisecond)
			s.locked(func() { s.records, s.name = backup, "replica" })
		},
		"backup restored": func(s *server, backup map[string]cas.Record) {
			time.Sleep(time.Minute + 2*s.resolution)
			s.locked(func() { s.records = backup })
		},
	} {
		for _, resolution := range []time.Duration{0, time.Second} {
			for _, client := range []string{"same", "new"} {
				t.Run(fmt.Sprintf("%s/clock %v/%s client", name, resolution, client), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						s := newServer()
						s.resolution = resolution
						b := s.open(t)
						last := cycle(t, b)
						var backup map[string]cas.Record
						s.locked(func() { backup = maps.Clone(s.records) })
						rise := func() {
							for range 3 {
								token := cycle(t, b)
								if token <= last {
									t.Fatalf("token %d follows %d", token, last)
								}
								last = token
							}
						}
						rise()
						if damage(s, backup); client == "new" {
							b = s.open(t)
						}
						rise()
					})
				})
			}
		}
	}
}

func TestTokensStayWithinTheirBlocks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		b := s.open(t)
		var last int64
		for range 300 { // more than a block
			last = cycle(t, b)
		}
		s.delete("k")
		if token := cycle(t, b); token <= last {
			t.Errorf("token %d follows %d", token, last)
		}
	})
}

// Whichever write of a new key is delayed, the key may have a whole life meanwhile.
func TestTokensRiseAfterDelayedCreation(t *testing.T) {
	t.Parallel()
	for delayed := range 3 {
		t.Run(fmt.Sprint("write ", delayed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServer()
				var between int64
				writes := 0
				slow := open(t, &conn{server: s, onPut: func(_ cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
					if writes++; writes-1 == delayed {
						other := s.open(t)
						between = cycle(t, other)
						_ = other.Close() // deletes the record
					}
					return send()
				}}, cas.Options{})
				if token := cycle(t, slow); between == 0 || token <= between {
					t.Errorf("token %d follows %d", token, between)
				}
			})
		})
	}
}

// While a client writes its block, the key has a whole life, and a third client creates it again.
func TestTokensRiseAfterRecreation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		var between int64
		slow := open(t, &conn{server: s, onPut: func(w cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
			if len(w.Info.Holders) > 0 && between == 0 {
				other := s.open(t)
				between = cycle(t, other)
				_ = other.Close() // deletes the record
				s.locked(func() {
					s.set("k", cas.Record{Key: "k", Version: "1", Data: []byte(`{"format":1,"write":"A","incarnation":"B"}`)})
				})
			}
			return send()
		}}, cas.Options{})
		if token := cycle(t, slow); between == 0 || token <= between {
			t.Errorf("token %d follows %d", token, between)
		}
	})
}

func TestRequestsPerCall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		b := s.open(t)
		want := func(what string, n int, f func()) {
			t.Helper()
			before, _ := s.count()
			f()
			if after, _ := s.count(); after-before != n {
				t.Errorf("%s took %d requests, want %d", what, after-before, n)
			}
		}
		var lease driver.Lease
		want("a new key", 5, func() { lease = acquire(t, b, "k", "a", time.Minute) })
		want("a renewal", 1, func() { _ = extend(t.Context(), b, lease) })
		want("a refusal", 1, func() { _, _ = s.open(t).Acquire(t.Context(), request("k", "b", time.Minute)) })
		want("a release", 1, func() { release(t, b, lease) })
		want("a known key", 1, func() { acquire(t, b, "k", "a", time.Minute) })
	})
}

func TestNewKeysShareTheFloor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const keys, floorWrites = 100, 4 // a backend works on 32 new keys at once
		s := newServer()
		b := open(t, &conn{server: s, delay: time.Millisecond}, cas.Options{})
		tokens := make([]int64, keys)
		var callers sync.WaitGroup
		for i := range keys {
			callers.Go(func() {
				lease, err := b.Acquire(t.Context(), request(fmt.Sprint(i), "a", time.Minute))
				if tokens[i] = lease.Token; err != nil {
					t.Error(err)
				}
			})
		}
		callers.Wait()
		slices.Sort(tokens)
		if requests, _ := s.count(); requests != 3*keys+2*floorWrites || len(slices.Compact(tokens)) != keys {
			t.Errorf("%d requests gave the tokens %v", requests, tokens)
		}
	})
}

func TestUnknownFormatBlocksTheKey(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"k", cas.FloorKey} {
		for _, data := range []string{
			"", "text", `{"format":2,"incarnation":"A","last":5}`, `{"format":1}`,
			`{"format":1,"incarnation":"A","grants":[{"owner":"a"}]}`,
		} {
			t.Run(key+" "+data, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newServer()
					s.records[key] = cas.Record{Key: key, Data: []byte(data), Version: "1"}
					b := s.open(t)
					_, err := b.Acquire(t.Context(), request("k", "a", time.Second))
					if !errors.Is(err, driver.ErrInvalid) || !strings.Contains(err.Error(), "upgrade dlm") {
						t.Errorf("Acquire: %v", err)
					}
					if key != cas.FloorKey {
						sweepTwice(t, s)
						if list, err := b.List(t.Context(), "k", "", 0); err != nil || len(list) != 1 {
							t.Errorf("List: %v, %v", list, err)
						}
					}
					if _ = b.Close(); s.records[key].Version != "1" {
						t.Errorf("the record is now %+v", s.records[key])
					}
				})
			})
		}
	}
}

// This is what a release has stored. It must open in every later one.
func TestFormat1(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		s.records[cas.FloorKey] = cas.Record{Version: "1", Data: []byte(`{"format":1,"write":"A","last":8000000000000000,"swept":1}`)}
		s.records["k"] = cas.Record{Key: "k", Version: "1", Data: []byte(`{"format":1,"write":"B","incarnation":"C","sequence":2,
			"token":7,"ticket":3,"block":{"last":7,"left":60000000000,"serial":"D"},"passed":1,
			"grants":[{"owner":"a","client":"E","id":7,"shared":true,"limit":1,"ttl":9000000000,"life":7500000000,
				"span":9000000000,"left":5000000000,"serial":"F","due":1900000000000000000}],
			"tickets":[{"owner":"b","client":"G","id":3,"limit":1,"ttl":9000000000,"life":7500000000,
				"span":8000000000,"left":6000000000,"serial":"H"}]}`)}
		b := s.open(t)
		info, err := b.Inspect(t.Context(), "k")
		holder := driver.HolderInfo{Owner: "a", Token: 7, Mode: driver.Shared, TTL: 9 * time.Second, Held: 4 * time.Second, Remaining: 5 * time.Second}
		if err != nil || !slices.Equal(info.Holders, []driver.HolderInfo{holder}) ||
			!slices.Equal(info.Waiters, []driver.WaiterInfo{{Owner: "b", Waiting: 2 * time.Second}}) {
			t.Fatalf("Inspect: %+v, %v", info, err)
		}
		release(t, b, driver.Lease{Key: "k", Owner: "a", Token: 7})
		if lease := acquire(t, b, "k", "b", time.Second); lease.Token != 8000000000000001 {
			t.Errorf("the next token is %d", lease.Token)
		}
	})
}

func TestCrowdOfProcessesTakesNewKeys(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ resolution, skew time.Duration }{
		"exact clock":                    {},
		"coarse clock":                   {resolution: time.Second},
		"coarse clock, far from our own": {time.Second, -time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const processes, callTimeout = 100, 5 * time.Second
				s := newServer()
				s.resolution, s.offset = tt.resolution, tt.skew
				ctx, cancel := context.WithTimeout(t.Context(), callTimeout)
				defer cancel()
				var callers sync.WaitGroup
				for i := range processes {
					b := open(t, &conn{server: s, delay: 10*time.Millisecond + time.Duration(i)*time.Microsecond}, cas.Options{ClockResolution: tt.resolution})
					callers.Go(func() {
						if _, err := b.Acquire(ctx, request(fmt.Sprint(i), "a", time.Minute)); err != nil {
							t.Error(err)
						}
					})
				}
				began := time.Now()
				callers.Wait()
				_, writes := s.count()
				t.Logf("%v, %d writes of the floor", time.Since(began), writes-2*processes)
				if floorWrites := writes - 2*processes; floorWrites > processes/2 {
					t.Errorf("the floor was written %d times", floorWrites)
				}
			})
		})
	}
}

// A client loses the race for the floor. Its tokens must lie above those that its key has
// had, and below those that it will have, although the store's clock stands still.
func TestTokensRiseAfterLostRaceForTheFloor(t *testing.T) {
	t.Parallel()
	// setFloor stands for a write that reserves too little for the loser.
	setFloor := func(s *server, last int64) {
		data := fmt.Appendf(nil, `{"format":1,"write":"A","last":%d}`, last)
		s.locked(func() { s.set(cas.FloorKey, cas.Record{Data: data, Version: "A"}) })
	}
	for name, tt := range map[string]struct {
		rival           func(t *testing.T, s *server, last int64) (newLast int64)
		wantFloorWrites int
	}{
		"the rival reserves enough": {func(t *testing.T, s *server, last int64) int64 {
			acquire(t, s.open(t), "other", "a", time.Minute)
			return last
		}, 1},
		"the rival reserves too little": {func(_ *testing.T, s *server, last int64) int64 {
			setFloor(s, last+256) // one above the block of the first client
			return last
		}, 2},
		"the key has a whole life meanwhile": {func(t *testing.T, s *server, _ int64) int64 {
			other := s.open(t)
			last := cycle(t, other)
			_ = other.Close() // deletes the record
			return last
		}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServer()
				s.resolution = time.Hour
				first := open(t, &conn{server: s}, cas.Options{})
				cycle(t, first)
				last := cycle(t, first)
				_ = first.Close()

				floorWrites := 0
				loser := open(t, &conn{server: s, onPut: func(w cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
					if w.Key == cas.FloorKey {
						floorWrites++
					}
					if w.Key == cas.FloorKey && floorWrites == 1 {
						last = tt.rival(t, s, last)
					}
					return send()
				}}, cas.Options{})
				token := cycle(t, loser)
				_ = loser.Close()
				next := cycle(t, open(t, &conn{server: s}, cas.Options{}))
				if token <= last || next <= token || floorWrites != tt.wantFloorWrites {
					t.Errorf("tokens %d, %d, %d after %d attempts to write the floor, want %d", last, token, next, floorWrites, tt.wantFloorWrites)
				}
			})
		})
	}
}
