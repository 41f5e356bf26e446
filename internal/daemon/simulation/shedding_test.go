package simulation_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

// jsonClient is one HTTP/2 connection to the first node.
type jsonClient struct{ *http.ClientConn }

func (c *cluster) jsonClient() jsonClient {
	transport := &http.Transport{DialContext: c.net.dialAPI, Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	conn, err := transport.NewClientConn(c.t.Context(), "http", c.apis[0])
	must(c.t, err)
	c.t.Cleanup(func() { conn.Close() })
	return jsonClient{conn}
}

type response struct {
	status           int
	body, retryAfter string
}

func (c jsonClient) send(ctx context.Context, method, path, body string) response {
	req, _ := http.NewRequestWithContext(ctx, method, "http://localhost"+path, strings.NewReader(body))
	req.Header.Set("Content-Type", "application/json")
	res, err := c.RoundTrip(req)
	if err != nil {
		return response{body: err.Error()}
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body)
	return response{res.StatusCode, string(text), res.Header.Get("Retry-After")}
}

func (c jsonClient) post(ctx context.Context, method, body string) response {
	return c.send(ctx, http.MethodPost, "/dlm.v1."+method, body)
}

func (r response) busy() bool {
	return r.status == http.StatusTooManyRequests && r.retryAfter != "" && strings.Contains(r.body, "REASON_RATE_LIMITED") &&
		strings.Contains(r.body, "busy") && strings.Contains(r.body, "retryAfter") && strings.Contains(r.body, "notApplied")
}

// costlyReads is a store and a journal on a node whose CPU needs 100ms for each listing or
// query, and finishes it even if the caller leaves.
type costlyReads struct {
	driver.Backend
	cpu   *cpu
	reads atomic.Int64
}

func (s *costlyReads) read() {
	s.reads.Add(1)
	time.Sleep(time.Until(s.cpu.book(100 * ms)))
}

func (s *costlyReads) History(context.Context, history.Query) (history.Page, error) {
	s.read()
	return history.Page{Complete: true}, nil
}

func TestFloodOfReadsCostsNoLock(t *testing.T) {
	for _, method := range []string{"LockService/List", "HistoryService/Query"} {
		t.Run(method, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 1)
				store := &costlyReads{cpu: &c.hosts[0].cpu}
				store.Backend = drivertest.Intercept(daemontest.Memory(t, 0), drivertest.Hooks{
					List: func(context.Context, string, string, int) ([]driver.KeyInfo, error) {
						store.read()
						return nil, nil
					},
				})
				c.serve(0, server.Config{Backend: store.Backend, History: store})
				c.holders(1, 100, 3*sec)
				readers := []jsonClient{c.jsonClient(), c.jsonClient()}
				flood, cancel := context.WithTimeout(t.Context(), 5*sec)
				defer cancel()
				each(1500, func(i int) {
					for flood.Err() == nil {
						if readers[i%2].post(flood, method, "{}").status != http.StatusOK {
							time.Sleep(2 * sec)
						}
					}
				})
				time.Sleep(sec) // for the cancellations to arrive
				reads := store.reads.Load()
				time.Sleep(5 * sec)
				if late := store.reads.Load() - reads; reads == 0 || late > 0 {
					t.Errorf("%d reads ran during the flood, and %d for callers that had gone", reads, late)
				}
				c.wantNoLoss()
			})
		})
	}
}

// waitingReads is how many reads of each kind may wait while renewals are delayed.
const waitingReads = 64

// The store stalls for two seconds, as it does on a busy host, with a renewal in flight.
func TestStallRefusesOnlyExcessReads(t *testing.T) {
	const get, list = `{"key":"k"}`, `{}`
	for _, tt := range []struct {
		method, body   string
		reads, refused int
	}{
		{"Get", get, 8 + waitingReads, 0},
		{"Get", get, 8 + waitingReads + 3, 3},
		{"List", list, 1 + waitingReads, 0},
		{"List", list, 1 + waitingReads + 3, 3},
	} {
		t.Run(fmt.Sprint(tt.method, tt.reads), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, store := startDaemon(t, server.Config{})
				c.net.costs.Store(&costs{})
				ctx, b, api := t.Context(), c.backend(), c.jsonClient()
				held, err := b.Acquire(ctx, driver.Request{Key: "k", Owner: "o", TTL: time.Minute, Limit: 1})
				must(t, err)
				b.Extend(ctx, []driver.Renewal{{Lease: held}}) // shows how fast the store can be
				// The second stall shows that the first has left the queue empty.
				for range 2 {
					stall := store.Inject(drivertest.Fault{Kind: drivertest.HangAfter})
					time.AfterFunc(2*sec, stall.Remove)
					go b.Extend(ctx, []driver.Renewal{{Lease: held}})
					time.Sleep(200 * ms)
					each(tt.reads, func(i int) {
						time.Sleep(time.Duration(i) * ms)
						r := api.post(ctx, "LockService/"+tt.method, tt.body)
						excess := i >= tt.reads-tt.refused
						if excess && !r.busy() || !excess && r.status != http.StatusOK {
							t.Errorf("read %d: %+v", i+1, r)
						}
					})
				}
			})
		})
	}
}

// A renewal hangs from 0s on. So do the other calls, which fill the node.
func TestShedding(t *testing.T) {
	const id = `"requestId":"0123456789abcdef"`
	for _, tt := range []struct {
		delay                       time.Duration // of the renewal when the requests arrive
		shedReads, shedAcquisitions bool
	}{{50 * ms, false, false}, {150 * ms, true, false}, {sec, true, true}} {
		t.Run(tt.delay.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, store := startDaemon(t, server.Config{})
				c.net.costs.Store(&costs{})
				ctx, b, api := t.Context(), c.backend(), c.jsonClient()
				acquire := func(b driver.Backend, key, owner string) (driver.Lease, error) {
					return b.Acquire(ctx, driver.Request{Key: key, Owner: owner, TTL: time.Minute, Limit: 1, Enqueue: true})
				}
				stuck, err := acquire(b, "stuck", "o")
				must(t, err)
				held, err := acquire(b, "held", "o")
				must(t, err)
				time.Sleep(5 * sec) // the connections are no longer new
				_, err = acquire(b, "held", "waiter")
				daemontest.WantError(t, err, driver.ErrHeld)
				api.post(ctx, "LockService/Acquire", `{"key":"held","ttl":"30s","wait":"0.001s",`+id+`}`)

				store.Inject(drivertest.Fault{Kind: drivertest.Hang, Key: "stuck"})
				for i := range 4 {
					filler := c.backend()
					for j := range 100 {
						go acquire(filler, "stuck", fmt.Sprint(i, "/", j))
					}
					for range 2 {
						go filler.Inspect(ctx, "stuck")
					}
				}
				time.Sleep(200 * ms)
				go c.backend().Extend(ctx, []driver.Renewal{{Lease: stuck}})
				time.Sleep(tt.delay - 20*ms)
				for range 8 {
					go api.post(ctx, "LockService/Get", `{"key":"stuck"}`)
				}
				time.Sleep(10 * ms)
				for range waitingReads {
					go api.post(ctx, "LockService/Get", `{"key":"k"}`)
				}
				time.Sleep(10 * ms)

				each(3, func(i int) {
					switch i {
					case 0:
						if r := api.post(ctx, "LockService/Get", `{"key":"k"}`); r.busy() != tt.shedReads {
							t.Errorf("Get: %+v", r)
						}
					case 1:
						if r := api.post(ctx, "LockService/TryLock", `{"key":"k","ttl":"30s"}`); r.busy() != tt.shedAcquisitions {
							t.Errorf("TryLock: %+v", r)
						}
					case 2:
						if _, err := acquire(b, "new", "o"); errors.Is(err, remotelock.ErrRateLimited) != tt.shedAcquisitions {
							t.Errorf("Acquire: %v", err)
						}
					}
				})

				// What holders and waiters need is never shed, even from a waiter that has just moved here.
				_, err = acquire(b, "held", "waiter")
				daemontest.WantError(t, err, driver.ErrHeld)
				_, err = acquire(c.backend(), "held", "moved")
				daemontest.WantError(t, err, driver.ErrHeld)
				if r := api.post(ctx, "LockService/Acquire", `{"key":"held","ttl":"30s","wait":"0.001s",`+id+`}`); r.status != http.StatusConflict {
					t.Errorf("a repeated Acquire: %+v", r)
				}
				batch := []driver.Renewal{{Lease: held}}
				b.Extend(ctx, batch)
				must(t, errors.Join(batch[0].Err, b.Release(ctx, held)))
			})
		})
	}
}

func TestOneHangingKeyIsNoOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, store := startDaemon(t, server.Config{})
		c.holders(2, 1, defaultTTL)
		store.Inject(drivertest.Fault{Kind: drivertest.Hang, Key: "held/0/0"})
		store.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpInspect, Delay: sec})
		time.Sleep(6 * sec)
		api := c.jsonClient()
		l, err := c.client().TryLock(t.Context(), "k", defaultTTL)
		must(t, err)
		must(t, l.Release(t.Context()))
		each(20, func(int) {
			if r := api.post(t.Context(), "LockService/Get", `{"key":"k"}`); r.status != http.StatusOK {
				t.Errorf("%+v", r)
			}
		})
	})
}

// A store that is always slow is not overloaded.
func TestDistantStoreIsNotShed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, store := startDaemon(t, server.Config{})
		store.Inject(drivertest.Fault{Kind: drivertest.Delay, Delay: 400 * ms})
		c.holders(1, 1, 3*sec)
		time.Sleep(3 * sec)
		api := c.jsonClient()
		each(100, func(int) {
			if r := api.post(t.Context(), "LockService/Get", `{"key":"k"}`); r.status != http.StatusOK {
				t.Errorf("%+v", r)
			}
		})
	})
}

func (c *cluster) handshake() error {
	conn, err := c.net.dialAPI(c.t.Context(), "", c.apis[0])
	if err == nil {
		conn.Close()
	}
	return err
}

// A handshake takes 200ms. Ten clients arrive 1ms apart.
func TestGateServesTheNewestHandshakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := startDaemon(t, server.Config{})
		c.net.costs.Store(&costs{handshake: 200 * ms})
		served := make([]bool, 10)
		each(len(served), func(i int) {
			time.Sleep(time.Duration(i) * ms)
			served[i] = c.handshake() == nil
		})
		if got := fmt.Sprint(served); got != "[true false false false false false false false true true]" {
			t.Errorf("served %s, want the first, and the two newest that can start within 500ms", got)
		}
	})
}

func TestSilentPeersDoNotHoldTheGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := startDaemon(t, server.Config{})
		for i := range 30 {
			raw, err := c.net.dial(nil, c.apis[0])
			must(t, err)
			switch i % 3 {
			case 1:
				raw.Write([]byte{22, 3, 1, 1, 0, 1}) // the start of a ClientHello
			case 2:
				go tls.Client(deaf{raw}, c.net.clientTLS()).HandshakeContext(t.Context())
			}
		}
		time.Sleep(100 * ms)
		start := time.Now()
		must(t, c.handshake())
		if took, want := time.Since(start), 4*latency+measured(1).handshake; took != want {
			t.Errorf("the handshake took %v, want %v", took, want)
		}
	})
}

// deaf is a connection that gets no response for a minute.
type deaf struct{ *conn }

func (deaf) Read([]byte) (int, error) {
	time.Sleep(time.Minute)
	return 0, io.EOF
}

func TestGateRefusalSaysBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := startDaemon(t, server.Config{})
		c.net.costs.Store(&costs{handshake: time.Minute})
		go c.handshake()
		time.Sleep(sec)
		_, err := remotelock.New(t.Context(), c.apis, c.options())
		daemontest.WantError(t, err, driver.ErrNotApplied, "busy")
	})
}

func TestNewClientsOutlastTheGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := startDaemon(t, server.Config{})
		c.net.costs.Store(&costs{handshake: 50 * ms})
		each(100, func(int) { c.client() })
	})
}

func TestHealthProbesPassTheGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := startDaemon(t, server.Config{})
		if r := c.jsonClient().send(t.Context(), http.MethodGet, "/healthz", ""); r.status != http.StatusOK {
			t.Fatalf("%+v", r)
		}
		c.net.costs.Store(&costs{handshake: 600 * ms})
		// All connections come from one address here, so only the limit on probes is left.
		var served atomic.Int64
		each(10, func(int) {
			if c.handshake() == nil {
				served.Add(1)
			}
		})
		if served.Load() != 5 {
			t.Errorf("%d handshakes were served, want four probes and one turn", served.Load())
		}
	})
}
