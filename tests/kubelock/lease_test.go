package kubelock_test

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/kubelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// ttl does not run out during a scenario.
const ttl = 5 * time.Minute

func request(key, owner string, ttl time.Duration) driver.Request {
	return driver.Request{Key: key, Owner: owner, TTL: ttl, Limit: 1}
}

func requests(f *fixture) {
	c := f.newClient(rig.NewNetwork(f))
	b := f.backendOver(c, kubelock.Options{})
	f.Must(b.Release(f.Ctx(), f.Granted(b, request("k", "first", ttl))))
	c.sent()
	expectOneUpdate := func(call string) {
		if sent := c.sent(); !slices.Equal(sent, []string{http.MethodPut}) {
			f.Errorf("%s of a known key sent %q", call, sent)
		}
	}
	lease := f.Granted(b, request("k", "second", ttl))
	expectOneUpdate("Acquire")
	f.Must(b.Release(f.Ctx(), lease))
	expectOneUpdate("Release")
}

// deletedLeases has clients that remember the deleted Leases, and new ones.
func deletedLeases(f *fixture) {
	a, b := f.backend(), f.backend()
	var last int64
	lock := func(backend driver.Backend, after string) {
		lease := f.Granted(backend, request("k", rig.Namespace(), ttl))
		if lease.Token <= last {
			f.Errorf("after %s, token %d follows %d", after, lease.Token, last)
		}
		last = lease.Token
		f.Must(backend.Release(f.Ctx(), lease))
	}
	remove := func(name string) { f.ns.Admin(http.MethodDelete, f.ns.Leases()+"/"+name, "") }
	for name, deletion := range map[string]func(){
		"deleting the Lease": func() { remove(f.leaseOf("k")) },
		"deleting the floor": func() { remove("dlm-token-floor") },
		"deleting all":       func() { f.ns.Kubectl("delete", "leases", "--all") },
	} {
		for _, next := range []driver.Backend{a, f.backend()} {
			f.Must(a.Release(f.Ctx(), f.Granted(a, request(rig.Namespace(), "floor", ttl)))) // a new key writes the floor
			lock(b, "a release")
			lock(a, "a release")
			deletion()
			lock(next, name)
		}
	}
}

// lateUpdate has a holder renew a Lease that was deleted, which must not create it again.
func lateUpdate(f *fixture) {
	m := f.open(f.url())
	l := f.Acquire(m, "k", ttl)
	f.ns.Admin(http.MethodDelete, f.ns.Leases()+"/"+f.leaseOf("k"), "")
	if err := l.Extend(f.Ctx(), ttl); !errors.Is(err, dlm.ErrLost) {
		f.Errorf("Extend: %v, want ErrLost", err)
	}
	if names := f.ns.LeaseNames(); !slices.Equal(names, []string{"dlm-token-floor"}) {
		f.Errorf("the Leases are %q", names)
	}
}

// cleanup closes a backend whose free Leases others have changed.
func cleanup(f *fixture) {
	c := f.newClient(rig.NewNetwork(f))
	b, other := f.backendOver(c, kubelock.Options{}), f.backend()
	use := func(backend driver.Backend, key string) {
		f.Must(backend.Release(f.Ctx(), f.Granted(backend, request(key, rig.Namespace(), ttl))))
	}
	use(b, "finalized")
	finalized := f.ns.Leases() + "/" + f.leaseOf("finalized")
	f.ns.Admin(http.MethodPatch, finalized, `{"metadata":{"finalizers":["example.com/keep"]}}`)
	use(b, "finalized")
	use(b, "stale")
	held := f.Granted(other, request("stale", "other", ttl))
	c.sent()
	f.Must(b.Close())
	if sent := c.sent(); len(sent) > 1 {
		f.Errorf("Close sent %q, but only one Lease has no finalizer", sent)
	}
	f.Must(other.Release(f.Ctx(), held))
	use(other, "finalized")

	f.ns.Admin(http.MethodDelete, finalized, "")
	if _, err := other.Acquire(f.Ctx(), request("finalized", "other", ttl)); !errors.As(err, new(*driver.RefusedError)) {
		f.Errorf("Acquire of a Lease that is being deleted: %v", err)
	}
	f.ns.Admin(http.MethodPatch, finalized, `{"metadata":{"finalizers":null}}`)
	use(other, "finalized")

	// The backend's own test of a stale deletion has a copy of this response.
	status, body, err := f.ns.Send(f.user.Token, http.MethodDelete, finalized, `{"preconditions":{"resourceVersion":"1"}}`)
	if status != http.StatusConflict || !strings.Contains(body, `"kind":"Lease"`) {
		f.Errorf("a stale deletion: %d %s %v", status, body, err)
	}
}

func kubectl(f *fixture) {
	b := f.backend()
	lower := f.Granted(b, request("job", "alice", ttl))
	name := f.leaseOf("job")
	f.Granted(b, request("Job", "bob", ttl))
	if out := f.ns.Kubectl("get", "leases"); !strings.Contains(out, " alice ") || !strings.Contains(out, " bob ") {
		f.Errorf("kubectl does not show both holders:\n%s", out)
	}
	f.ns.Kubectl("label", "lease", name, "team=billing")
	f.ns.Kubectl("annotate", "lease", name, "note=mine")
	f.Must(b.Release(f.Ctx(), lower))
	if got := f.ns.Kubectl("get", "lease", name, "-o", "jsonpath={.metadata.labels.team},{.metadata.annotations.note},{.spec.holderIdentity}"); got != "billing,mine," {
		f.Errorf("the label, annotation and holder after a release are %q", got)
	}
}

// editedLeases checks which changes by others let a new client see that a lease has expired.
func editedLeases(f *fixture) {
	b := f.backend()
	patch := func(key, metadata string) {
		f.Granted(b, request(key, "dead", time.Second))
		f.ns.Admin(http.MethodPatch, f.ns.Leases()+"/"+f.leaseOf(key), `{"metadata":`+metadata+`}`)
	}
	patch("stripped", `{"managedFields":[{}]}`)
	patch("edited", `{}`)
	var lease struct {
		Metadata struct{ Annotations map[string]string }
	}
	f.Must(json.Unmarshal([]byte(f.ns.Admin(http.MethodGet, f.ns.Leases()+"/"+f.leaseOf("edited"), "")), &lease))
	const record = "go-dlm.github.io/record"
	f.ns.Kubectl("annotate", "--overwrite", "lease", f.leaseOf("edited"), record+"= "+lease.Metadata.Annotations[record])
	began := time.Now()
	patch("annotated", `{"annotations":{"note":"x"}}`)

	f.Until("a new client takes over the annotated Lease", func() bool {
		time.Sleep(200 * time.Millisecond)
		_, err := f.backend().Acquire(f.Ctx(), request("annotated", "next", ttl))
		return err == nil
	})
	if age := time.Since(began); age < time.Second {
		f.Errorf("a lease of 1s was taken over after %v", age)
	}
	for _, key := range []string{"stripped", "edited"} {
		next := f.backend()
		f.Refused(next, request(key, "next", ttl))
		f.Acquire(f.Manage(next, nil), key, ttl)
	}
}

func retryAfter(f *fixture) {
	c := f.newClient(rig.NewNetwork(f))
	var throttled atomic.Pointer[time.Time]
	c.intercept = func(*http.Request) *http.Response {
		if throttled.CompareAndSwap(nil, new(time.Now())) {
			return &http.Response{StatusCode: http.StatusTooManyRequests, Header: http.Header{"Retry-After": {"2"}}, Body: io.NopCloser(strings.NewReader(""))}
		}
		if pause := time.Since(*throttled.Load()); pause < 2*time.Second {
			f.Errorf("a request was sent after %v", pause)
		}
		return nil
	}
	f.Acquire(f.Manage(f.backendOver(c, kubelock.Options{}), nil), "k", ttl)
}

func namespaceStates(f *fixture) {
	refused := func(m *dlm.Manager, key, text string) bool {
		_, err := m.TryLock(f.Ctx(), key, ttl)
		return errors.As(err, new(*dlm.RefusedError)) && strings.Contains(err.Error(), text)
	}
	name := f.ns.Name + "-later"
	m := f.open("kubernetes://" + name + "?kubeconfig=" + f.ns.Kubeconfig(f.ns.Addr(), "token: "+servers.KubeAdminToken))
	if !refused(m, "k", "kubectl create namespace "+name) {
		f.Error("a missing namespace is not named")
	}
	f.ns.Admin(http.MethodPost, "/api/v1/namespaces", `{"metadata":{"name":"`+name+`"}}`)
	l := f.Acquire(m, "k", ttl)
	f.ns.Admin(http.MethodDelete, "/api/v1/namespaces/"+name, "")
	f.Until("a terminating namespace is named", func() bool { return refused(m, rig.Namespace(), "is being deleted") })
	f.Release(l)
}

func withoutWatch(f *fixture) {
	url := f.ns.NewUser("poller", "get", "create", "update", "delete").StoreURL(f.ns.Addr())
	holder := f.open(url)
	first := f.Acquire(holder, "k", ttl)
	next := f.Enqueue(f.open(url), "k", ttl, f.waiters(holder, "k"))
	f.Release(first)
	f.Succeeded(first, f.Await(next, "the waiter"))
}
