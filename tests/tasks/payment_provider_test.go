package tasks_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
)

// paymentGate stops the first caller that reaches it, until it is opened.
type paymentGate struct {
	reached atomic.Bool
	opened  chan struct{}
	open    func()
}

func newPaymentGate() *paymentGate {
	g := &paymentGate{opened: make(chan struct{})}
	g.open = sync.OnceFunc(func() { close(g.opened) })
	return g
}

func (g *paymentGate) pass() {
	if !g.reached.Swap(true) {
		<-g.opened
	}
}

type paymentCharge struct {
	ID               string
	cents, reference string
	searchable       bool
}

// paymentProvider replays the result for an idempotency key, and responds with 409 while
// the key's call is in progress. Its search shows a charge only after nextDay, which also
// makes it forget the keys.
type paymentProvider struct {
	url string
	// gate stops a worker at step. A provider's own step is paymentInCall.
	gate *paymentGate
	step string
	// conflicts counts the responses with 409.
	conflicts atomic.Int32
	// loseResponse breaks the connection after the next charge. decline refuses all charges.
	loseResponse, decline atomic.Bool
	// failWith replaces the response to the next charge, unless it is 0.
	failWith atomic.Int32

	mu      sync.Mutex
	charges []*paymentCharge
	keys    map[string]*paymentCharge // nil while the call is in progress
}

const paymentInCall = "in the call"

func startPaymentProvider(t *testing.T, step string) *paymentProvider {
	p := &paymentProvider{gate: newPaymentGate(), step: step, keys: make(map[string]*paymentCharge)}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /charges", p.create)
	mux.HandleFunc("GET /charges", p.search)
	mux.HandleFunc("GET /step", func(_ http.ResponseWriter, r *http.Request) { p.reach(r.FormValue("name")) })
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	t.Cleanup(p.gate.open)
	p.url = server.URL
	return p
}

func (p *paymentProvider) reach(step string) {
	if step == p.step {
		p.gate.pass()
	}
}

// create completes a charge even if the client has gone.
func (p *paymentProvider) create(w http.ResponseWriter, r *http.Request) {
	key := r.Header.Get("Idempotency-Key")
	charge := &paymentCharge{cents: r.FormValue("cents"), reference: r.FormValue("reference")}
	if p.decline.Load() {
		w.WriteHeader(http.StatusPaymentRequired)
		return
	}
	earlier, known := p.claim(key)
	switch {
	case !known:
		p.reach(paymentInCall)
		p.complete(key, charge)
		if p.loseResponse.Swap(false) {
			panic(http.ErrAbortHandler)
		}
		if status := p.failWith.Swap(0); status != 0 {
			w.WriteHeader(int(status))
			return
		}
		_ = json.NewEncoder(w).Encode(charge) // the client may be dead
	case earlier == nil:
		p.conflicts.Add(1)
		w.WriteHeader(http.StatusConflict)
	case earlier.cents != charge.cents || earlier.reference != charge.reference:
		w.WriteHeader(http.StatusUnprocessableEntity)
	default:
		_ = json.NewEncoder(w).Encode(earlier) // the client may be dead
	}
}

func (p *paymentProvider) claim(key string) (earlier *paymentCharge, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	earlier, known = p.keys[key]
	if !known && key != "" {
		p.keys[key] = nil
	}
	return earlier, known
}

func (p *paymentProvider) complete(key string, charge *paymentCharge) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.charges = append(p.charges, charge)
	charge.ID = fmt.Sprint("ch_", len(p.charges))
	if key != "" {
		p.keys[key] = charge
	}
}

func (p *paymentProvider) search(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	found := []*paymentCharge{}
	for _, charge := range p.charges {
		if charge.searchable && charge.reference == r.FormValue("reference") {
			found = append(found, charge)
		}
	}
	_ = json.NewEncoder(w).Encode(found) // the client may be dead
}

func (p *paymentProvider) nextDay() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key, charge := range p.keys {
		if charge != nil {
			delete(p.keys, key)
		}
	}
	for _, charge := range p.charges {
		charge.searchable = true
	}
}

// charged returns the ID and the amount of each charge.
func (p *paymentProvider) charged() (list [][]string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, charge := range p.charges {
		list = append(list, []string{charge.ID, charge.cents})
	}
	return list
}
