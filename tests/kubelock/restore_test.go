package kubelock_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// backUp returns a function that creates the Leases again, as a backup tool does.
func (f *fixture) backUp() (restore func()) {
	var list struct{ Items []map[string]any }
	f.Must(json.Unmarshal([]byte(f.ns.Admin(http.MethodGet, f.ns.Leases(), "")), &list))
	return func() {
		for _, lease := range list.Items {
			delete(lease["metadata"].(map[string]any), "resourceVersion")
			text, err := json.Marshal(lease)
			f.Must(err)
			f.ns.Admin(http.MethodPost, f.ns.Leases(), string(text))
		}
	}
}

// recreateNamespace deletes the namespace, as its controller would, and creates it again.
func (f *fixture) recreateNamespace() {
	f.ns.Admin(http.MethodDelete, "/api/v1/namespaces/NS", "")
	f.ns.Admin(http.MethodDelete, f.ns.Leases(), "")
	name := `{"metadata":{"name":"` + f.ns.Name + `"}}`
	f.ns.Admin(http.MethodPut, "/api/v1/namespaces/NS/finalize", name)
	f.ns.Admin(http.MethodPost, "/api/v1/namespaces", name)
	f.Until("the namespace admits Leases", func() bool {
		status, _, _ := f.ns.Send(servers.KubeAdminToken, http.MethodPost, f.ns.Leases()+"?dryRun=All", `{"metadata":{"name":"probe"}}`)
		return status == http.StatusCreated
	})
}

// restored loses the namespace, and brings it back with and without a backup of its Leases.
func restored(f *fixture) {
	last := make(map[string]int64)
	cycle := func(b driver.Backend, key string) {
		f.Helper()
		lease := f.Granted(b, request(key, rig.Namespace(), ttl))
		if lease.Token <= last[key] {
			f.Errorf("key %s: token %d follows %d", key, lease.Token, last[key])
		}
		last[key] = lease.Token
		f.Must(b.Release(f.Ctx(), lease))
	}
	for _, withBackup := range []bool{true, false} {
		// Each key is named after the client that locks it first after the restore.
		first := make(map[string]driver.Backend)
		for _, name := range []string{"author", "witness", "new"} {
			first[name] = f.checker(servers.KubeAdminToken) // a Role would go with the namespace
		}
		for key := range first {
			cycle(first["author"], key)
		}
		restore := f.backUp()
		for range 5 {
			time.Sleep(longtest.Pick(0, 15*time.Second))
			for key := range first {
				cycle(first["witness"], key)
			}
		}
		forgotten := []driver.Renewal{{Lease: f.Granted(first["witness"], request("forgotten", "a", ttl))}}
		f.recreateNamespace()
		if withBackup {
			restore()
		}
		for key, b := range first {
			cycle(b, key)
			cycle(first["witness"], key)
		}
		first["witness"].Extend(f.Ctx(), forgotten)
		if !errors.Is(forgotten[0].Err, driver.ErrLost) {
			f.Errorf("renewing a lock that went with the namespace: %v", forgotten[0].Err)
		}
	}
}
