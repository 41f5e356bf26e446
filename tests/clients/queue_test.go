package clients_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// queue is waiters under test, and a Go waiter behind them. One that loses its
// place ends up behind that.
type queue struct {
	s         *scene
	key       string
	labels    []string
	waiters   []*call
	goGranted func() *dlm.Lock
}

func (s *scene) enqueue(c *client, key string, labels ...string) *queue {
	s.Helper()
	q := &queue{s: s, key: key}
	for _, label := range labels {
		q.labels, q.waiters = append(q.labels, label), append(q.waiters, c.acquire(agent.Request{Key: key, Label: label}))
		q.awaitOrder()
	}
	q.labels, q.goGranted = append(q.labels, "go"), s.goWaiter(key)
	q.awaitOrder()
	return q
}

func (q *queue) awaitOrder() {
	q.s.Helper()
	q.s.awaitQueue(q.key, q.labels...)
}

// drain requires the waiters to be granted one at a time, in order, with rising tokens.
func (q *queue) drain(lastToken int64) {
	q.s.Helper()
	for i, waiter := range q.waiters {
		if waiter.token() <= lastToken {
			q.s.Errorf("%v: token %d follows %d", waiter, waiter.token(), lastToken)
		}
		lastToken = waiter.token()
		q.s.wantHolders(q.key, lastToken)
		for _, later := range q.waiters[i+1:] {
			later.wantPending()
		}
		waiter.release().want(agent.OK)
	}
	if token := q.goGranted().Token; token <= lastToken {
		q.s.Errorf("the Go waiter's token %d follows %d", token, lastToken)
	}
}

// waitBehindNginx has nginx's default timeout in the long form.
func waitBehindNginx(s *scene) { waitThroughNginx(s, longtest.Pick(5*time.Second, time.Minute)) }

func waitBehindImpatientNginx(s *scene) {
	if log := waitThroughNginx(s, time.Second); !strings.Contains(log, `" 504 `) {
		s.Errorf("nginx cut no call:\n%s", log)
	}
}

// waitThroughNginx waits longer than nginx's timeout and the liveness window. It
// returns the access log.
func waitThroughNginx(s *scene, timeout time.Duration) string {
	nginx := servers.StartNginx(s, fmt.Sprintf(
		"upstream dlm { server %s max_fails=0; }\nserver { listen LISTEN; location /dlm/ { proxy_pass http://dlm/; proxy_read_timeout %v; } }",
		strings.Join(servers.DLMAddrs(s.nodes), " max_fails=0; server "), timeout.Seconds()))
	key := s.key("k")
	holder := s.goLock(key, nil)
	q := s.enqueue(s.open(urlOf([]string{nginx.Addr() + "/dlm"})), key, "first", "second")
	time.Sleep(max(timeout, livenessWindow) * 3 / 2) // by then, a ticket that nobody refreshes is gone
	q.awaitOrder()
	s.goRelease(holder)
	q.drain(holder.Token)
	log, err := os.ReadFile(filepath.Join(nginx.Dir(), "access.log"))
	must(s, err)
	return string(log)
}

// abandonedWaits requires that waiters withdraw, and do not leave their tickets to lapse.
func abandonedWaits(s *scene) {
	c, key := s.open(s.url), s.key("k")
	holder := s.goLock(key, nil)
	c.acquire(agent.Request{Key: key, Try: true}).want(agent.Held)
	c.acquire(agent.Request{Key: key, Wait: agent.Millis(300 * time.Millisecond)}).want(agent.Held)
	s.wantNoWaiters(key)

	if s.language != agent.Python { // a synchronous call has no other end than its wait
		g := s.startGateway()
		c = s.open(urlOf(g.addrs))
		waiter := c.acquire(agent.Request{Key: key, Label: "canceled"})
		s.awaitQueue(key, "canceled")
		c.send(agent.Request{Op: "cancel", Target: waiter.ID}).want(agent.OK)
		waiter.want(agent.Canceled)
		s.awaitWithdrawal(g)
		s.awaitQueue(key) // a poll can overtake the first withdrawal, but not the second
	}
	s.goRelease(holder)
	s.awaitFree(key)
}

func (s *scene) wantNoWaiters(key string) {
	s.Helper()
	if waiters := s.info(key).Waiters; len(waiters) != 0 {
		s.Errorf("%s still has the waiters %+v", key, waiters)
	}
}

func closeClient(s *scene) {
	c, held, awaited := s.open(s.url), s.key("held"), s.key("awaited")
	lock := c.hold(agent.Request{Key: held})
	s.goLock(awaited, nil)
	waiter := c.acquire(agent.Request{Key: awaited, Label: "closed"})
	s.awaitQueue(awaited, "closed")

	closing := c.send(agent.Request{Op: "close"})
	waiter.want(agent.Closed)
	s.until(func() error {
		if lock.check().want(agent.OK).Held {
			return fmt.Errorf("%v: still held by a closed client", lock)
		}
		return nil
	})
	lock.release().want(agent.Lost)
	closing.want(agent.OK)
	s.wantHolders(held)
	s.wantNoWaiters(awaited)
}
