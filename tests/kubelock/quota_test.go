package kubelock_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/kubelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
)

// countLeases writes the status of a quota of five Leases, as its controller would.
func (f *fixture) countLeases() {
	f.ns.Admin(http.MethodPatch, "/api/v1/namespaces/NS/resourcequotas/leases/status", fmt.Sprintf(
		`{"status":{"hard":{%[1]q:"5"},"used":{%[1]q:"%d"}}}`, "count/leases.coordination.k8s.io", len(f.ns.LeaseNames())))
}

func (f *fixture) awaitFullQuota() {
	f.Until("the API server refuses a Lease", func() bool {
		status, _, _ := f.ns.Send(f.user.Token, http.MethodPost, f.ns.Leases()+"?dryRun=All", `{"metadata":{"name":"probe"}}`)
		return status == http.StatusForbidden
	})
}

// quota fills a quota with the floor and four jobs, of which two leave their leases to expire.
func quota(f *fixture) {
	// The server credits no deletion by itself.
	var counting sync.Mutex
	c := f.newClient(rig.NewNetwork(f))
	deleted := false
	c.intercept = func(req *http.Request) *http.Response {
		counting.Lock()
		defer counting.Unlock()
		if deleted && req.Method == http.MethodPost {
			f.countLeases()
			deleted = false
		}
		deleted = deleted || req.Method == http.MethodDelete
		return nil
	}
	running := f.backend()
	held := []driver.Lease{f.Granted(running, request("long", "a", ttl)), f.Granted(running, request("longer", "a", ttl))}
	for _, key := range []string{"hourly", "daily"} {
		f.Granted(f.backend(), request(key, "a", time.Second))
	}
	f.ns.Admin(http.MethodPost, "/api/v1/namespaces/NS/resourcequotas", `{"metadata":{"name":"leases"}}`)
	f.countLeases()
	f.awaitFullQuota()
	f.Until("a new process sees the leases expire", func() bool {
		list, err := f.backend().List(f.Ctx(), "", "", 10)
		return err == nil && len(list) == len(held)
	})
	b := f.backendOver(c, kubelock.Options{})
	f.Granted(b, request("new", "b", ttl))
	f.Granted(b, request("next", "b", ttl))

	f.awaitFullQuota()
	_, err := f.backend().Acquire(f.Ctx(), request("refused", "b", ttl))
	if e, ok := errors.AsType[*kubelock.ServerError](err); !ok || e.Problem != kubelock.ProblemQuota || !strings.Contains(err.Error(), "ResourceQuota") {
		f.Errorf("Acquire while all Leases are held: %v", err)
	}
	for _, lease := range held {
		f.Must(running.Release(f.Ctx(), lease))
	}
}
