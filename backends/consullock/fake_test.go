package consullock

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
)

// fake does what a Consul server does with sessions, keys and transactions, for tests
// of what has to happen in a certain order: it runs in a bubble of testing/synctest.
type fake struct {
	mu       sync.Mutex
	index    uint64
	keys     map[string]*api.KVPair
	sessions map[string]struct{}
	changed  chan struct{}
	requests int // answered so far
	bytes    int // in their responses
	faults   []*fault
	trouble  func() *fault // of all other requests, if it is not nil
}

// fault is what happens to the next request that does something, such as
// "unlock dlm/k/lock" or "list dlm/k/".
type fault struct {
	what string
	late bool          // the server has carried it out before
	hold chan struct{} // it waits until this is closed, also if the client gives it up
	err  error         // and then fails, if it is not nil
}

// next has faults happen, in this order if they are for the same.
func (f *fake) next(all ...*fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.faults = append(f.faults, all...)
}

// newFake returns a server and a backend over it.
func newFake(t *testing.T) (*fake, *Backend) {
	t.Helper()
	f := &fake{keys: make(map[string]*api.KVPair), sessions: make(map[string]struct{}), changed: make(chan struct{})}
	return f, f.open(t)
}

func (f *fake) open(t *testing.T) *Backend {
	t.Helper()
	return openOver(t, f.serve)
}

// openOver returns a backend that sends its requests to serve.
func openOver(t *testing.T, serve roundTripper) *Backend {
	t.Helper()
	client, err := api.NewClient(&api.Config{Address: "consul", HttpClient: &http.Client{Transport: serve}})
	if err != nil {
		t.Fatal(err)
	}
	b, err := New(client, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

// tickets are the tickets of a lock.
func (f *fake) tickets(t *testing.T, key string) []*ticket {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	base := defaultPrefix + codec.Escape(key) + "/"
	st, err := parseSnapshot(base, f.list(base))
	if err != nil {
		t.Fatal(err)
	}
	return st.queue
}

// destroy destroys a session, once the backend has had time to watch it.
func (f *fake) destroy(id string) {
	time.Sleep(sessionWatchDelay)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.end(id)
}

// end ends a session, and deletes its keys. The mutex is held.
func (f *fake) end(id string) {
	f.index++
	delete(f.sessions, id)
	for name, kv := range f.keys {
		if kv.Session == id {
			delete(f.keys, name)
		}
	}
	close(f.changed)
	f.changed = make(chan struct{})
}

func (f *fake) list(base string) []*api.KVPair {
	var kvs []*api.KVPair
	for name, kv := range f.keys {
		if strings.HasPrefix(name, base) {
			one := *kv
			kvs = append(kvs, &one)
		}
	}
	slices.SortFunc(kvs, func(a, b *api.KVPair) int { return cmp.Compare(a.Key, b.Key) })
	return kvs
}

// does says what a request does.
func does(r *http.Request, ops api.TxnOps) []string {
	path := strings.TrimPrefix(r.URL.Path, "/v1/")
	if name, ok := strings.CutPrefix(path, "kv/"); ok {
		return []string{"list " + name}
	}
	if path != "txn" {
		return []string{path}
	}
	var all []string
	for _, op := range ops {
		all = append(all, strings.TrimSuffix(string(op.KV.Verb), "-cas")+" "+op.KV.Key)
	}
	return all
}

func (f *fake) serve(r *http.Request) (*http.Response, error) {
	var ops api.TxnOps
	if r.URL.Path == "/v1/txn" {
		if err := json.NewDecoder(r.Body).Decode(&ops); err != nil {
			return nil, err
		}
	}
	what := does(r, ops)
	var met *fault
	f.mu.Lock()
	if !r.URL.Query().Has("index") {
		if f.trouble != nil {
			met = f.trouble()
		}
		if i := slices.IndexFunc(f.faults, func(one *fault) bool { return slices.Contains(what, one.what) }); i >= 0 {
			met = f.faults[i]
			f.faults = slices.Delete(f.faults, i, i+1)
		}
	}
	f.mu.Unlock()
	if met == nil {
		met = &fault{}
	}
	answer := make(chan *http.Response, 1)
	go func() {
		if met.hold != nil && !met.late {
			<-met.hold
		}
		var resp *http.Response
		if met.err == nil || met.late {
			resp = f.answer(r, ops)
		}
		if met.hold != nil {
			<-met.hold
		}
		answer <- resp
	}()
	select {
	case resp := <-answer:
		if met.err != nil {
			return nil, met.err
		}
		return resp, nil
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
}

func (f *fake) answer(r *http.Request, ops api.TxnOps) *http.Response {
	path := strings.TrimPrefix(r.URL.Path, "/v1/")
	after, _ := strconv.ParseUint(r.URL.Query().Get("index"), 10, 64)
	wait, _ := time.ParseDuration(strings.TrimSuffix(r.URL.Query().Get("wait"), "ms") + "ms")
	for end := time.Now().Add(wait); after > 0; {
		f.mu.Lock()
		index, changed := f.indexOf(r), f.changed
		f.mu.Unlock()
		if index > after || !time.Now().Before(end) {
			break
		}
		select {
		case <-changed:
		case <-time.After(time.Until(end)):
		case <-r.Context().Done():
			after = 0
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	status, out := http.StatusOK, any(nil)
	id := path[strings.LastIndex(path, "/")+1:]
	_, alive := f.sessions[id]
	switch name, isKV := strings.CutPrefix(path, "kv/"); {
	case isKV:
		kvs := f.list(name)
		if q := r.URL.Query(); !q.Has("recurse") && !q.Has("keys") {
			kvs = slices.DeleteFunc(kvs, func(kv *api.KVPair) bool { return kv.Key != name })
		}
		out = kvs
		if r.URL.Query().Has("keys") {
			var names []string
			for _, kv := range kvs {
				names = append(names, name+strings.SplitAfter(kv.Key[len(name):], "/")[0])
			}
			out = slices.Compact(names)
		}
		if len(kvs) == 0 {
			status = http.StatusNotFound
		}
	case len(ops) > 64: // the limit of Consul 1.10 to 1.13
		status, out = http.StatusRequestEntityTooLarge, "Transaction contains too many operations"
	case path == "txn":
		status, out = f.txn(ops)
	case path == "agent/self":
		out = map[string]any{"Config": map[string]any{"Version": "1.20.0", "Server": true}}
	case path == "session/create":
		f.index++
		id := fmt.Sprint("s", f.index)
		f.sessions[id] = struct{}{}
		out = map[string]string{"ID": id}
	case strings.HasPrefix(path, "session/destroy/"):
		f.end(id)
		out = true
	case alive:
		out = []api.SessionEntry{{ID: id}}
	case strings.HasPrefix(path, "session/renew/"):
		status = http.StatusNotFound
	}
	body, err := json.Marshal(out)
	if err != nil {
		panic(err)
	}
	f.requests++
	f.bytes += len(body)
	return &http.Response{
		StatusCode: status, Body: io.NopCloser(bytes.NewReader(body)), Request: r,
		Header: http.Header{"X-Consul-Index": {fmt.Sprint(f.indexOf(r))}, "X-Consul-Lastcontact": {"0"}, "X-Consul-Knownleader": {"true"}},
	}
}

// indexOf returns the index of a query's result. The mutex is held.
func (f *fake) indexOf(r *http.Request) uint64 {
	if kv := f.keys[strings.TrimPrefix(r.URL.Path, "/v1/kv/")]; kv != nil {
		return kv.ModifyIndex
	}
	return max(f.index, 1)
}

// txn carries out a transaction, or nothing of it. The mutex is held.
func (f *fake) txn(ops api.TxnOps) (int, api.TxnResponse) {
	before := make(map[string]*api.KVPair, len(f.keys))
	for name, kv := range f.keys {
		one := *kv
		before[name] = &one
	}
	f.index++
	var out api.TxnResponse
	for i, one := range ops {
		op := one.KV
		kv := f.keys[op.Key]
		_, alive := f.sessions[op.Session]
		ok := true
		switch op.Verb {
		case api.KVGetTree:
			for _, kv := range f.list(op.Key) {
				out.Results = append(out.Results, &api.TxnResult{KV: kv})
			}
			continue
		case api.KVCheckNotExists:
			ok = kv == nil
		case api.KVCheckIndex:
			ok = kv != nil && kv.ModifyIndex == op.Index
		case api.KVCheckSession, api.KVUnlock:
			ok = kv != nil && kv.Session == op.Session
		case api.KVDeleteCAS:
			ok = kv == nil || kv.ModifyIndex == op.Index
		case api.KVCAS:
			ok = op.Index == 0 && kv == nil || kv != nil && kv.ModifyIndex == op.Index
		case api.KVLock:
			ok = alive && (kv == nil || kv.Session == "" || kv.Session == op.Session)
		}
		if !ok {
			out.Errors = append(out.Errors, &api.TxnError{OpIndex: i, What: "refused"})
			continue
		}
		switch op.Verb {
		case api.KVDelete, api.KVDeleteCAS:
			delete(f.keys, op.Key)
			kv = nil
		case api.KVSet, api.KVCAS, api.KVLock, api.KVUnlock:
			if kv == nil {
				kv = &api.KVPair{Key: op.Key, CreateIndex: f.index}
				f.keys[op.Key] = kv
			}
			kv.ModifyIndex, kv.Value, kv.Flags = f.index, op.Value, op.Flags
			switch op.Verb {
			case api.KVLock:
				kv.Session = op.Session
			case api.KVUnlock:
				kv.Session = ""
			}
		}
		if kv != nil {
			result := *kv
			result.Value = nil
			out.Results = append(out.Results, &api.TxnResult{KV: &result})
		}
	}
	if len(out.Errors) > 0 {
		f.keys = before
		return http.StatusConflict, api.TxnResponse{Errors: out.Errors}
	}
	close(f.changed)
	f.changed = make(chan struct{})
	return http.StatusOK, out
}

// listen has a manager hear of its locks, and returns what it was told.
func listen(t *testing.T, b *Backend, manager string) func() []driver.Event {
	t.Helper()
	var mu sync.Mutex
	var events []driver.Event
	go b.Listen(t.Context(), manager, func(e driver.Event) {
		mu.Lock()
		defer mu.Unlock()
		events = append(events, e)
	})
	return func() []driver.Event {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(events)
	}
}
