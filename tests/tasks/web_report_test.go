package tasks_test

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/go-dlm/dlm"
)

// webReport sends and observes the requests for one report.
type webReport struct {
	scene    *webScene
	name     string
	requests sync.WaitGroup
	callers  context.Context // of the requests
	hangUp   func()          // ends that context

	mu        sync.Mutex
	stops     map[string]*webStop // for the next request that reaches a step
	working   int
	overlaps  int
	confirmed []int // the revisions of the successful responses
}

// webStop holds one request at a step.
type webStop struct{ reached, proceed chan struct{} }

func (s *webScene) newReport() *webReport {
	s.mu.Lock()
	defer s.mu.Unlock()
	name := fmt.Sprint("r", len(s.reports))
	r := &webReport{scene: s, name: name, stops: make(map[string]*webStop)}
	r.callers, r.hangUp = context.WithCancel(s.Context())
	s.reports[name] = r
	return r
}

// reach records a request's step, and returns a channel that is closed when it may go on.
func (r *webReport) reach(step string) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch step {
	case webLocked:
		r.overlaps += min(r.working, 1)
		r.working++
	case webSaved:
		r.working--
	}
	stop := r.stops[step]
	if stop == nil {
		stop = &webStop{proceed: make(chan struct{})}
		close(stop.proceed)
		return stop.proceed
	}
	delete(r.stops, step)
	close(stop.reached)
	return stop.proceed
}

// send starts a request, and returns a function that waits for its response.
func (r *webReport) send(service *webService) func() webResponse {
	done := make(chan webResponse, 1)
	r.requests.Go(func() {
		response := service.post(r.callers, r.name)
		if response.status == http.StatusOK {
			r.mu.Lock()
			r.confirmed = append(r.confirmed, response.Revision)
			r.mu.Unlock()
		}
		done <- response
	})
	return sync.OnceValue(func() webResponse { return <-done })
}

// sendUntil starts a request, and returns when that has reached a step. It stays there until
// finish, which returns its response.
func (r *webReport) sendUntil(service *webService, step string) (finish func() webResponse) {
	r.scene.Helper()
	stop := &webStop{reached: make(chan struct{}), proceed: make(chan struct{})}
	r.mu.Lock()
	r.stops[step] = stop
	r.mu.Unlock()
	response := r.send(service)
	eventually(r.scene.T, r.name+" reaches the step "+step, func() bool {
		select {
		case <-stop.reached:
			return true
		default:
			return false
		}
	})
	return sync.OnceValue(func() webResponse {
		close(stop.proceed)
		return response()
	})
}

func (r *webReport) key() string { return "report/" + r.name }

func (r *webReport) lock() *dlm.LockInfo {
	r.scene.Helper()
	info, err := r.scene.locks.GetLock(r.scene.Context(), r.key())
	webMust(r.scene.T, err)
	return info
}

func (r *webReport) awaitWaiters(n int) {
	r.scene.Helper()
	eventually(r.scene.T, fmt.Sprintf("%s has %d waiters", r.name, n), func() bool { return len(r.lock().Waiters) == n })
}

// awaitWorking waits until n requests are between their first and last step.
func (r *webReport) awaitWorking(n int) {
	r.scene.Helper()
	eventually(r.scene.T, fmt.Sprintf("%d requests work on %s", n, r.name), func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.working == n
	})
}

func (r *webReport) awaitFree() {
	r.scene.Helper()
	eventually(r.scene.T, r.name+" has no holder and no waiter", func() bool {
		info := r.lock()
		return len(info.Holders)+len(info.Waiters) == 0
	})
}

// overlap returns an error if two requests have worked at the same time.
func (r *webReport) overlap() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.overlaps > 0 {
		return fmt.Errorf("%s: %d requests began while another was at work", r.name, r.overlaps)
	}
	return nil
}

// saves returns the revisions that were written, in order.
func (r *webReport) saves() (revisions []int) {
	r.scene.Helper()
	for _, row := range r.scene.db.MustDo("postgres", "SELECT revision FROM saves WHERE name = '"+r.name+"' ORDER BY id") {
		revision, err := strconv.Atoi(row[0])
		webMust(r.scene.T, err)
		revisions = append(revisions, revision)
	}
	return revisions
}

// result waits for all responses. It returns an error unless each revision was saved once, in
// order, and each success reported a saved revision of its own.
func (r *webReport) result() error {
	r.requests.Wait()
	saves := r.saves()
	for i, revision := range saves {
		if revision != i+1 {
			return fmt.Errorf("%s: the saved revisions are %v", r.name, saves)
		}
	}
	slices.Sort(r.confirmed)
	for i, revision := range r.confirmed {
		if !slices.Contains(saves, revision) || slices.Contains(r.confirmed[:i], revision) {
			return fmt.Errorf("%s: callers got the revisions %v, and %v were saved", r.name, r.confirmed, saves)
		}
	}
	return nil
}

// blockRow makes the statements on the report's row wait until unblock is called.
func (r *webReport) blockRow() (unblock func()) {
	t := r.scene.T
	t.Helper()
	conn, err := pgx.Connect(t.Context(), r.scene.db.URL("postgres"))
	webMust(t, err)
	unblock = func() { _ = conn.Close(t.Context()) } // the server ends the transaction in any case
	t.Cleanup(unblock)
	_, err = conn.Exec(t.Context(), "BEGIN; SELECT FROM reports WHERE name = '"+r.name+"' FOR UPDATE")
	webMust(t, err)
	return unblock
}
