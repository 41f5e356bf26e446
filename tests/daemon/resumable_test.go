package daemon_test

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// lockCall sends one request to LockService.
func (n *node) lockCall(method, body string) (status int, response string) {
	n.t.Helper()
	req, err := http.NewRequestWithContext(n.t.Context(), http.MethodPost, "http://"+n.addr+"/dlm.v1.LockService/"+method, strings.NewReader(body))
	must(n.t, err)
	req.Header.Set("Content-Type", "application/json")
	res, err := http.DefaultClient.Do(req)
	must(n.t, err)
	defer res.Body.Close()
	data, err := io.ReadAll(res.Body)
	must(n.t, err)
	return res.StatusCode, string(data)
}

// settle repeats a call for as long as its outcome is unknown, as a client does.
func (n *node) settle(method, body string, want int, phrases ...string) (response string) {
	n.t.Helper()
	var status int
	servers.Until(n.t, method+" has a result", func() bool {
		status, response = n.lockCall(method, body)
		return status != http.StatusServiceUnavailable
	})
	if status != want {
		n.t.Fatalf("%s %s: status %d, want %d: %s", method, body, status, want, response)
	}
	wantText(n.t, response, phrases...)
	return response
}

// lockOf returns the fields that name a granted lock.
func lockOf(t *testing.T, response string) string {
	var lock struct{ Key, Owner, Token string }
	must(t, json.Unmarshal([]byte(response), &lock))
	return fmt.Sprintf(`"key":%q,"owner":%q,"token":%q`, lock.Key, lock.Owner, lock.Token)
}

// newRequest returns the fields that name a request for "k".
func newRequest() string { return `"key":"k","requestId":"` + rand.Text() + `"` }

// resumeElsewhere starts three requests on a node, kills it, and finishes them on another.
func resumeElsewhere(t *testing.T, first, second *node) {
	holder, quitter, waiter := newRequest(), newRequest(), newRequest()
	try := func(request string) string { return `{` + request + `,"ttl":"3600s"}` }
	wait := func(request string) string { return `{` + request + `,"ttl":"3600s","wait":"0.05s"}` }
	lock := lockOf(t, first.settle("TryLock", try(holder), 200, `"3600s"`))
	first.settle("Acquire", wait(quitter), 409, `"position":1`, "resumeWithin")
	first.settle("Acquire", wait(waiter), 409, `"position":2`, "resumeWithin")
	kill(first)

	second.settle("Acquire", wait(waiter), 409, `"position":2`)
	if again := lockOf(t, second.settle("Acquire", wait(holder), 200, `"450s"`)); again != lock {
		t.Errorf("a repeat returns %s, want %s", again, lock)
	}
	second.settle("Get", `{"key":"k"}`, 200, `"remaining":"35`) // the repeat has not shortened the lease
	second.settle("TryLock", try(holder+`,"mode":"MODE_SHARED"`), 400, "REASON_INVALID")
	second.settle("Release", `{`+quitter+`}`, 200)
	second.settle("Acquire", wait(waiter), 409, `"position":1`)
	second.settle("Release", `{`+holder+`}`, 200)
	next := lockOf(t, second.settle("Acquire", wait(waiter), 200, `"450s"`))
	second.settle("Extend", `{"locks":[`+try(lock)+`,`+try(next)+`]}`, 200, "REASON_LOST", `"3600s"`)
	second.settle("Release", `{`+next+`}`, 200)
	if reused := lockOf(t, second.settle("TryLock", try(waiter), 200)); reused == next {
		t.Errorf("an id that is used again returns the released lock %s", next)
	}
}

func TestRequestIsResumedOnAnotherNode(t *testing.T) {
	t.Parallel()
	t.Run("raft", func(t *testing.T) {
		hosts := newHosts(t, 3)
		startHosts(hosts, "--liveness-window=10m")
		i := awaitLeaderAmong(t, hosts)
		resumeElsewhere(t, hosts[i].node, hosts[(i+1)%3].node)
	})
	for _, kind := range rig.Stores {
		if slices.Contains([]string{"sqlite", "redis", "postgres", "mysql"}, kind.Name) {
			t.Run(kind.Name, func(t *testing.T) {
				storeURL := strings.Replace(withLongLivenessWindow(kind.Start(t).URL), "window=1m", "window=10m", 1)
				resumeElsewhere(t, serve(t, "--store", storeURL).ready(), serve(t, "--store", storeURL).ready())
			})
		}
	}
}

// The Redis backend usually removes a grant that no replica has acknowledged.
func TestUnacknowledgedRepeatKeepsTheLock(t *testing.T) {
	t.Parallel()
	storeURL, request := "redis://"+servers.StartRedis(t, nil).Addr(), `{`+newRequest()+`,"ttl":"3600s"}`
	healthy, unacknowledged := serve(t, "--store", storeURL).ready(), serve(t, "--store", storeURL+"?replicas=1&replica_timeout=50ms")
	lock := lockOf(t, healthy.settle("TryLock", request, 200))
	servers.Until(t, "the repeat is not acknowledged", func() bool {
		_, response := unacknowledged.lockCall("Acquire", request)
		return strings.Contains(response, "acknowledge")
	})
	healthy.settle("Release", `{`+lock+`}`, 200)

	// The Go client repeats its steps too.
	req := driver.Request{Key: "k", Owner: "o", TTL: time.Hour, Limit: 1}
	first, second := dial(t, &remotelock.Options{Timeout: time.Minute}, healthy.addr), dial(t, nil, unacknowledged.addr)
	lease, err := first.Acquire(t.Context(), req)
	must(t, err)
	servers.Until(t, "the repeated step is not acknowledged", func() bool {
		_, err := second.Acquire(t.Context(), req)
		return err != nil && strings.Contains(err.Error(), "acknowledge")
	})
	must(t, first.Release(t.Context(), lease))
}

// The leader has the request in its log, and commits it when it is elected again.
func TestTryLockWithoutAQuorumIsWithdrawnLater(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 3)
	startHosts(hosts, stableLeader)
	i := awaitLeaderAmong(t, hosts)
	leader, follower := hosts[i], hosts[(i+1)%3]
	leader.settle("TryLock", `{"key":"warm-up","ttl":"3600s"}`, 200)
	follower.kill()
	hosts[(i+2)%3].kill()
	if status, response := leader.lockCall("TryLock", `{"key":"k","ttl":"3600s"}`); status != 503 {
		t.Fatalf("status %d: %s", status, response)
	}
	follower.start(peersFlag(hosts...), stableLeader)
	servers.Until(t, "the key is free", func() bool {
		status, _ := leader.lockCall("TryLock", `{"key":"k","ttl":"1s"}`)
		return status == 200
	})
}

func TestCurlWaitExample(t *testing.T) {
	t.Parallel()
	n := serve(t).ready()
	lock := lockOf(t, n.settle("TryLock", `{"key":"report","ttl":"3600s"}`, 200))
	script := spawn(t, nil, "../../examples/curl/wait.sh", "http://"+n.addr)
	script.stdout.Await(t, "waiting")
	n.settle("Release", `{`+lock+`}`, 200)
	script.wait(0, "acquired with token", "valid for 59.399s")
	n.settle("TryLock", `{"key":"report","ttl":"1s"}`, 200)
}
