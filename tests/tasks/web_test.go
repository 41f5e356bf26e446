package tasks_test

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

// The steps of a request that holds the lock.
const (
	webLocked   = "locked"   // before it reads
	webRendered = "rendered" // before it saves
	webSaved    = "saved"    // after it has tried to save, and before the release
)

var webSteps = []string{webLocked, webRendered, webSaved}

const (
	webShortTTL = "DLM_TTL=3s"
	webLongTTL  = "DLM_TTL=1h" // only a release frees the lock
)

// webFramework describes one program of the page. Its lists are pairs for edit.
type webFramework struct {
	language, marker string // they select the block
	file, command    string
	capacity         int  // the requests that one instance serves at once
	leavesQueue      bool // when the caller disconnects

	stepFunction string
	steps        []string
	noLock       []string
	shortWait    []string
	syncLock     []string // takes the lock in a synchronous dependency
}

const webPythonStep = `import os, socket

def step(name, step):
    host, port = os.environ["STEP_ADDR"].split(":")
    with socket.create_connection((host, port)) as test:
        test.sendall(f"{name} {step}\n".encode())
        test.recv(1)

`

const webNodeStep = `import { connect } from "node:net";

function step(name, step) {
  const [host, port] = process.env.STEP_ADDR.split(":");
  return new Promise((done) => connect(port, host).on("close", done).resume().write(name + " " + step + "\n"));
}
`

// webBefore returns an edit that inserts a statement before some code.
func webBefore(code, statement string) []string { return []string{code, statement + code} }

var webFrameworks = map[string]webFramework{
	"FastAPI": {
		language: "python", marker: "FastAPI()", file: "app.py", command: "uvicorn app:app", capacity: 200,
		stepFunction: webPythonStep,
		steps: slices.Concat(
			webBefore("        revision = ", "        step(name, 'locked')\n"),
			webBefore("        saved = ", "        step(name, 'rendered')\n"),
			webBefore("        if saved", "        step(name, 'saved')\n")),
		noLock:    []string{`async with locks.lock(f"report/{name}", wait=60) as lock:`, "if True:", "lock.token", "1"},
		shortWait: []string{"wait=60", "wait=1"},
		syncLock:  []string{"AsyncClient", "Client", "async def lock_report", "def lock_report", "async with", "with"},
	},
	"Django": {
		language: "python", marker: "django.db", file: "app.py", command: "gunicorn --threads 32 app", capacity: 32,
		stepFunction: webPythonStep,
		steps: slices.Concat(
			webBefore("            db.execute(READ", "            step(name, 'locked')\n"),
			webBefore("            db.execute(SAVE", "            step(name, 'rendered')\n"),
			webBefore("            if db.rowcount", "            step(name, 'saved')\n")),
		noLock:    []string{`locks.lock(f"report/{name}", wait=60) as lock, `, "", "lock.token", "1"},
		shortWait: []string{"wait=60", "wait=1"},
	},
	"Express": {
		language: "js", marker: "express()", file: "app.mjs", command: "node app.mjs", capacity: 200, leavesQueue: true,
		stepFunction: webNodeStep,
		steps: slices.Concat(
			webBefore("const revision = (await", "await step(name, 'locked');"),
			webBefore("const { rowCount }", "await step(name, 'rendered');"),
			webBefore("if (rowCount", "await step(name, 'saved');")),
		noLock:    []string{"locks.withLock(", "((key, options, work) => work({ token: 1 }))("},
		shortWait: []string{"60_000", "1000"},
	},
}

// webFault is something that happens to an instance, or to its link to the daemon.
type webFault struct {
	begin, end func(*webService, *servers.Proxy)
}

var webFaults = map[string]webFault{
	"killed": {
		begin: func(s *webService, _ *servers.Proxy) { s.kill() },
		end:   func(*webService, *servers.Proxy) {},
	},
	"paused": {
		begin: func(s *webService, _ *servers.Proxy) { s.pause() },
		end:   func(s *webService, _ *servers.Proxy) { s.resume() },
	},
	"cut off": {
		begin: func(_ *webService, link *servers.Proxy) { link.Blackhole() },
		end:   func(_ *webService, link *servers.Proxy) { link.Resume() },
	},
}

func TestWeb(t *testing.T) {
	t.Parallel()
	site := startWebSite(t)
	for name, framework := range webFrameworks {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := &webScene{T: t, webSite: site, webFramework: framework}
			s.peer = s.serve(nil, webLongTTL)
			s.run("unchanged", (*webScene).unchanged)
			s.run("200 requests", (*webScene).crowd)
			s.run("caller disconnects", (*webScene).disconnect)
			s.run("lock unavailable", (*webScene).unavailable)
			s.run("without the lock", (*webScene).withoutLock)
			s.run("without the fence", (*webScene).withoutFence)
			for name, fault := range webFaults {
				s.run("holder "+name, func(s *webScene) { webMust(s.T, s.suffer(fault, nil)) })
			}
			if s.syncLock != nil {
				s.run("synchronous dependency", (*webScene).syncDependency)
			}
		})
	}
}

func (s *webScene) wantStatus(response webResponse, want int) {
	s.Helper()
	if response.status != want {
		s.Errorf("the status is %d, want %d", response.status, want)
	}
}

// unchanged stalls the page's program in the database for two renewals of the default TTL.
func (s *webScene) unchanged() {
	service, r := s.serveSource(s.page()), s.newReport()
	s.tryIt(service)
	s.wantStatus(r.send(service)(), http.StatusOK)
	unblock := r.blockRow()
	first := r.send(service)
	eventually(s.T, "the request holds the lock", func() bool { return len(r.lock().Holders) == 1 })
	second := r.send(service)
	holder := r.lock().Holders[0]
	eventually(s.T, "the lock is renewed twice", func() bool {
		holders := r.lock().Holders
		if len(holders) != 1 || holders[0].Token != holder.Token {
			s.Fatalf("the holders are %+v, want %+v", holders, holder)
		}
		lastRenewal := holders[0].Held + holders[0].Remaining - holder.TTL
		return lastRenewal > 12*time.Second // a renewal comes at least every 10 s
	})
	unblock()
	got := []webResponse{first(), second()}
	if want := []webResponse{{http.StatusOK, 2}, {http.StatusOK, 3}}; !slices.Equal(got, want) {
		s.Errorf("the responses are %v, want %v", got, want)
	}
	webMust(s.T, r.result())
}

// tryIt runs the page's command, with as many requests as the page shows responses.
func (s *webScene) tryIt(service *webService) {
	command := edit(s.T, block(s.T, webGuide, "sh", "curl"), "seq 200", "seq 3", "127.0.0.1:8000", service.addr, "sales", s.newReport().name)
	output := strings.ReplaceAll(webRun(s.T, ".", "env", "no_proxy=127.0.0.1", "sh", "-c", command), " ", "")
	got, want := strings.Fields(output), strings.Fields(block(s.T, webGuide, "text", "revision"))
	if slices.Sort(got); !slices.Equal(got, want) {
		s.Errorf("the command prints %q, want %q", got, want)
	}
}

// rush sends n requests to the instances in turn, and requires that all succeed. The first stays
// at work until the others fill the instances, or until one has overtaken it.
func (s *webScene) rush(n int, services ...*webService) *webReport {
	r := s.newReport()
	responses := []func() webResponse{r.sendUntil(services[0], webRendered)}
	for i := 1; i < n; i++ {
		responses = append(responses, r.send(services[i%len(services)]))
	}
	waiters := min(n, s.capacity*len(services)) - 1
	eventually(s.T, fmt.Sprint(waiters, " requests wait"), func() bool {
		if r.overlap() != nil {
			return len(r.saves()) > 0
		}
		return len(r.lock().Waiters) >= waiters
	})
	for _, response := range responses {
		s.wantStatus(response(), http.StatusOK)
	}
	r.awaitFree()
	return r
}

func (s *webScene) crowd() {
	r := s.rush(200, s.serve(nil), s.serve(nil))
	webMust(s.T, errors.Join(r.overlap(), r.result()))
}

// syncDependency has more waiters than FastAPI has threads.
func (s *webScene) syncDependency() {
	r := s.rush(60, s.serve(s.syncLock))
	webMust(s.T, errors.Join(r.overlap(), r.result()))
}

func (s *webScene) withoutLock() {
	r := s.rush(10, s.serve(s.noLock))
	if r.overlap() == nil || r.result() == nil {
		s.Errorf("a check passes without the lock: overlap %v, result %v", r.overlap(), r.result())
	}
}

func (s *webScene) withoutFence() {
	if s.suffer(webFaults["paused"], []string{"AND fence = ", "AND 0 < 1::bigint * "}) == nil {
		s.Error("the check passes without the fence")
	}
}

// disconnect hangs up on a holder at each step, and on a waiter behind it.
func (s *webScene) disconnect() {
	for _, step := range webSteps {
		r := s.newReport()
		finish := r.sendUntil(s.peer, step)
		r.send(s.peer)
		r.awaitWaiters(1)
		token := r.lock().Holders[0].Token
		r.hangUp()
		r.requests.Wait()
		if s.leavesQueue {
			r.awaitWaiters(0)
		}
		// The instance has served another request since the disconnect, and the work still has its lock.
		s.wantStatus(s.newReport().send(s.peer)(), http.StatusOK)
		if holders := r.lock().Holders; len(holders) != 1 || holders[0].Token != token {
			s.Errorf("at the step %s, the holders became %+v during the work", step, holders)
		}
		finish()
		r.awaitFree()
		webMust(s.T, errors.Join(r.overlap(), r.result()))
		if len(r.saves()) == 0 {
			s.Errorf("the work did not finish after the step %s", step)
		}
	}
}

// unavailable requires a 503 without any work while the daemon is down or the lock is held.
func (s *webScene) unavailable() {
	link := servers.StartProxy(s.T, s.daemon.Addr())
	service, r := s.serve(s.shortWait, "DLM_BACKEND=dlm://"+link.Addr()), s.newReport()
	link.Refuse()
	s.wantStatus(r.send(service)(), http.StatusServiceUnavailable)
	link.Resume()
	finish := r.sendUntil(s.peer, webRendered)
	s.wantStatus(r.send(service)(), http.StatusServiceUnavailable)
	s.wantStatus(finish(), http.StatusOK)
	r.awaitFree()
	webMust(s.T, r.overlap())
	if saves := r.saves(); !slices.Equal(saves, []int{1}) {
		s.Errorf("the saved revisions are %v, want only that of the holder", saves)
	}
}

// suffer applies a fault to an instance that has a holder at each step, and a waiter. The peer
// takes over. The former holders go on at the worst time: after their successors have read.
func (s *webScene) suffer(fault webFault, edits []string) error {
	link := servers.StartProxy(s.T, s.daemon.Addr())
	victim := s.serve(edits, webShortTTL, "DLM_BACKEND=dlm://"+link.Addr())
	queued := s.newReport()
	finishAhead := queued.sendUntil(s.peer, webRendered)
	queued.send(victim)
	queued.awaitWaiters(1)
	var (
		reports             []*webReport
		holders, successors []func() webResponse
	)
	for _, step := range webSteps {
		r := s.newReport()
		reports, holders = append(reports, r), append(holders, r.sendUntil(victim, step))
	}

	fault.begin(victim, link)
	s.wantStatus(finishAhead(), http.StatusOK)
	for _, r := range reports {
		successors = append(successors, r.sendUntil(s.peer, webRendered))
	}
	s.wantStatus(queued.send(s.peer)(), http.StatusOK)
	fault.end(victim, link)

	errs := []error{queued.result()}
	queued.awaitFree()
	for i, r := range reports {
		response := holders[i]()
		if !victim.exited() {
			s.wantStatus(response, http.StatusInternalServerError)
			r.awaitWorking(1) // FastAPI responds at the loss, while the handler's thread goes on
		}
		s.wantStatus(successors[i](), http.StatusOK)
		r.awaitFree()
		errs = append(errs, r.result())
	}
	return errors.Join(errs...)
}
