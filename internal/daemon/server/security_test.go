package server_test

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

func TestAuthentication(t *testing.T) {
	f := start(t, server.Config{}, client("a"))
	f.post("TryLock", lockK).want(t, 401, "send a bearer token")
	f.post("TryLock", lockK, "Authorization", "a").want(t, 401, "Bearer TOKEN")
	for _, token := range []string{"", "wrong", access.HashToken("a")} {
		f.post("TryLock", lockK, as(token)...).want(t, 401, "unknown bearer token")
	}
	for _, path := range []string{"/metrics", "/dlm.v1.ClusterService/Status", "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"} {
		f.get(path).want(t, 401)
	}
	_, err := remotelock.New(t.Context(), []string{f.Addr}, &remotelock.Options{Token: "wrong", Timeout: daemontest.Patience})
	wantError(t, err, remotelock.ErrUnauthenticated, f.Addr, "unknown bearer token")
	f.post("TryLock", lockK, as("a")...).want(t, 200, `"token":"1"`)
}

func TestWebPagesAreRefused(t *testing.T) {
	f := start(t, server.Config{AllowedHosts: []string{"locks.test"}})
	f.post("TryLock", lockK, "Origin", "https://page.test").want(t, 403, "cross-origin")
	f.post("TryLock", lockK, "Origin", "null").want(t, 403, "cross-origin")
	f.post("TryLock", lockK, "Sec-Fetch-Site", "same-site").want(t, 403, "cross-origin")
	f.post("TryLock", lockK, "Host", "page.test", "Origin", "http://page.test").want(t, 403, "allowed-hosts")
	f.get("/metrics", "Host", "localhost.page.test").want(t, 403)
	for _, host := range []string{"localhost:1", "[::1]:1", "LOCKS.test"} {
		f.post("List", "{}", "Host", host, "Origin", "http://"+host).want(t, 200, `"locks":[]`)
	}
}

func TestClientCannotActAsAnother(t *testing.T) {
	f := start(t, server.Config{}, client("a"), client("b"))
	a, b := f.connect("a"), f.connect("b")
	lease := f.grant(a, request("k", "o"))
	for _, owner := range []string{"o", "o@a"} {
		copied := lease
		copied.Owner = owner
		f.refuse(b, request("k", owner), driver.ErrHeld, "o@a")
		wantError(t, f.extend(b, copied), driver.ErrLost)
		wantError(t, b.Downgrade(t.Context(), copied), driver.ErrLost)
		wantError(t, b.Release(t.Context(), copied), driver.ErrLost)
		must(t, b.Release(t.Context(), driver.Lease{Key: "k", Owner: owner}))
	}

	// Both listen under the same name, and each gets only its own event.
	eventsA, _ := f.listen(a)
	eventsB, _ := f.listen(b)
	f.refuse(a, request("k", "next-a"), driver.ErrHeld)
	f.refuse(b, request("k", "next-b"), driver.ErrHeld)
	secondProcess := f.connect("a")
	must(t, f.extend(secondProcess, lease))
	must(t, secondProcess.Release(t.Context(), lease))
	must(t, a.Release(t.Context(), (<-eventsA).Lease))
	if e := <-eventsB; e.Lease.Owner != "next-b" {
		t.Errorf("b received %+v", e)
	}
}

func TestDeadlockHidesForeignKeys(t *testing.T) {
	f := start(t, server.Config{}, client("a"), client("b"), client("c", "prefixes: [open]"))
	a, b, c := f.connect("a"), f.connect("b"), f.connect("c")
	// Clients that name the same party remain different parties.
	inParty := func(key string) driver.Request {
		req := request(key, "o")
		req.Party = "p"
		return req
	}
	f.grant(a, inParty("open1"))
	f.grant(b, inParty("secret"))
	f.grant(c, inParty("open2"))
	f.refuse(a, inParty("secret"), driver.ErrHeld)
	f.refuse(b, inParty("open2"), driver.ErrHeld)
	f.refuse(c, inParty("open1"), driver.ErrDeadlock, `(hidden) on "(hidden)"`, `o@b on "open2"`)
}

func TestPermissions(t *testing.T) {
	names := []string{"acquire", "read", "force", "admin"}
	f := start(t, server.Config{}, apiconv.Map(names, func(name string) string { return client(name, "permissions: "+name) })...)
	for _, c := range []struct{ method, body, allowed string }{
		{"TryLock", lockK, "acquire"},
		{"Extend", `{"key":"k","owner":"o","token":1,"ttl":"1s"}`, "acquire"},
		{"Release", `{"key":"k","owner":"o","token":1}`, "acquire"},
		{"Get", `{"key":"k"}`, "read"},
		{"List", "{}", "read"},
		{"ForceRelease", `{"key":"k"}`, "force"},
		{"DriverService/Check", "{}", "read"},
		{"ClusterService/Status", "{}", "read admin"},
		{"ClusterService/AddMember", "{}", "admin"},
		{"ClusterService/RemoveMember", "{}", "admin"},
		{"ClusterService/TransferLeadership", "{}", "admin"},
		{"ClusterService/Restore", "{}", "admin"},
		{"ClusterService/Restore", `{"shortenPauseTo":"0s"}`, "admin"},
	} {
		for _, name := range names {
			if res := f.post(c.method, c.body, as(name)...); (res.status != 403) != strings.Contains(c.allowed, name) {
				t.Errorf("%s as %s: %+v", c.method, name, res)
			}
		}
	}
	f.post("ClusterService/Snapshot", "\x00\x00\x00\x00\x02{}", append(as("read"), "Content-Type", "application/connect+json")...).
		want(t, 200, "permission_denied")
	wantError(t, f.connect("read").Listen(t.Context(), "m", nil), remotelock.ErrPermissionDenied)
	_, err := f.connect("acquire").Resize(t.Context(), request("s", "o"), 2)
	wantError(t, err, remotelock.ErrPermissionDenied, "resize")
	f.audit.Await(t, `action=force-release client=force peer=127\S+ result=ok .*@acquire`)
	f.audit.Await(t, `action=remove-member client=read peer=127\S+ result=permission_denied`)
}

func TestMountedHandlerSharesAccessControl(t *testing.T) {
	f := start(t, server.Config{}, client("a"), client("b", "permissions: [acquire]"))
	f.Handle("/page", access.Read, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, "hello ", access.FromContext(r.Context()).Name)
	}))
	f.get("/page").want(t, 401)
	f.get("/page", as("b")...).want(t, 403)
	f.get("/page", as("a")...).want(t, 200, "hello a")
}

func TestPrefixes(t *testing.T) {
	f := start(t, server.Config{}, client("a", "prefixes: [d/, b/, b/1]", "permissions: [acquire, read, force]"), client("none", "prefixes: []"))
	a := f.connect("a")
	for _, key := range []string{"a/1", "b/1", "b/2", "c/1", "c/b/1", "d/1", "d/2"} {
		f.grant(f.store, request(key, "o"))
	}
	f.refuse(a, request("c/2", "o"), remotelock.ErrPermissionDenied, `"b/" or "d/"`)
	for _, key := range []string{"c/1", "c/b/1", "b", "B/1"} {
		for method, fields := range map[string]string{
			"TryLock": `,"ttl":"1s"`, "Acquire": `,"ttl":"1s"`, "Extend": `,"owner":"o","token":1,"ttl":"1s"`,
			"Release": `,"owner":"o","token":1`, "Get": "", "ForceRelease": "",
		} {
			f.post(method, fmt.Sprintf(`{"key":%q%s}`, key, fields), as("a")...).want(t, 403, "must begin with")
		}
	}
	f.post("TryLock", lockK, as("none")...).want(t, 403, "no keys")
	_, err := a.AcquireAll(t.Context(), []driver.Request{
		{Key: "b/3", Owner: "1", TTL: time.Minute, Limit: 1}, {Key: "c/3", Owner: "2", TTL: time.Minute, Limit: 1},
	})
	wantError(t, err, remotelock.ErrPermissionDenied)
	f.get("/metrics", as("a")...).want(t, 200, "dlm_server_locks 0")
	for _, c := range []struct{ prefix, after, want string }{{"", "", "b/1 b/2 d/1"}, {"", "d/1", "d/2"}, {"b/2", "", "b/2"}, {"c", "", ""}, {"c/b/", "", ""}, {"/", "", ""}} {
		infos, err := a.List(t.Context(), c.prefix, c.after, 3)
		if got := strings.Join(apiconv.Map(infos, func(k driver.KeyInfo) string { return k.Key }), " "); got != c.want || err != nil {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
}

func TestReloadEndsTheCallsOfRemovedClients(t *testing.T) {
	f := start(t, server.Config{}, client("kept"), client("removed"))
	kept, removed := f.connect("kept"), f.connect("removed")
	lease := f.grant(kept, request("k", "o"))
	events, _ := f.listen(kept)
	_, ended := f.listen(removed)
	waiter := f.enqueue(t.Context(), as("removed")...)

	must(t, os.WriteFile(f.file, []byte(client("kept")), 0o600))
	must(t, f.auth.Reload())
	(<-waiter).want(t, 503, "configuration changed")
	wantError(t, <-ended, apiconv.ErrUnavailable)
	f.refuse(removed, request("other", "o"), remotelock.ErrUnauthenticated)
	f.refuse(kept, request("k", "next"), driver.ErrHeld)
	must(t, kept.Release(t.Context(), lease))
	must(t, kept.Release(t.Context(), (<-events).Lease))
}
