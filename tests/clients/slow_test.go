package clients_test

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// defaultTTL is that of both clients.
const defaultTTL = 30 * time.Second

// lasting is a lock with the default TTL.
type lasting struct {
	*call
	granted time.Time
}

// try takes a free key with the default TTL.
func (c *client) try(key string) lasting {
	c.s.Helper()
	lock := c.send(agent.Request{Op: "acquire", Key: key, Try: true})
	lock.want(agent.OK)
	return lasting{lock, time.Now()}
}

// outlive requires the lock to be held when its first term is over, and releases it.
func (l lasting) outlive() {
	l.s.Helper()
	time.Sleep(time.Until(l.granted.Add(defaultTTL)))
	l.wantHeld()
	l.s.wantHolders(l.Key, l.token())
	l.release().want(agent.OK)
	l.s.awaitFree(l.Key)
}

// holdAndWait requires that a free key is granted and kept, and that meanwhile a waiter
// gets a released lock. It calls beforeRelease when the waiter is in the queue.
func (s *scene) holdAndWait(c *client, beforeRelease func()) {
	s.Helper()
	blocker := s.goLock(s.key("awaited"), nil)
	waiter := c.acquire(agent.Request{Key: blocker.Key, Label: "waiter"})
	lock := c.try(s.key("free"))
	s.awaitQueue(blocker.Key, "waiter")
	beforeRelease()
	s.goRelease(blocker)
	s.wantHolders(blocker.Key, waiter.token())
	waiter.release().want(agent.OK)
	s.awaitFree(blocker.Key)
	lock.outlive()
}

func allDefaults(s *scene) { s.holdAndWait(s.open(s.url), func() {}) }

// stalledProgram uses TLS. Node.js stalls from before its first connection. Python connects
// first: each system call may or may not cost it a step, so a handshake can take a minute.
func stalledProgram(s *scene) {
	c := s.openOn(startAgent(s.T, s.language), s.url)
	stall := func(step time.Duration) {
		c.send(agent.Request{Op: "stall", Wait: agent.Millis(step)}).want(agent.OK)
	}
	if s.language == agent.TypeScript {
		stall(2500 * time.Millisecond)
		s.holdAndWait(c, func() {})
		return
	}
	s.holdAndWait(c, func() { stall(1500 * time.Millisecond) })
}

// openProxied returns a client that reaches each node through a proxy.
func (s *scene) openProxied() (*client, []*servers.Proxy) {
	var proxies []*servers.Proxy
	var addrs []string
	for _, node := range s.nodes {
		proxy := servers.StartProxy(s, node.Addr())
		proxies, addrs = append(proxies, proxy), append(addrs, proxy.Addr())
	}
	return s.open(urlOf(addrs)), proxies
}

func slowResponses(s *scene) {
	c, proxies := s.openProxied()
	for _, proxy := range proxies {
		proxy.Delay(servers.Down, 3*time.Second)
	}
	s.holdAndWait(c, func() {})
}

// noNewConnections has more waiters in the holder's client than that has connections.
func noNewConnections(s *scene) {
	c, proxies := s.openProxied()
	blocker := s.goLock(s.key("awaited"), nil)
	lock := c.try(s.key("k"))
	for _, proxy := range proxies {
		proxy.RefuseNew()
	}
	for range 2 * len(proxies) {
		c.acquire(agent.Request{Key: blocker.Key})
	}
	lock.outlive()
	for _, proxy := range proxies {
		proxy.Resume()
	}
}

// stalledCluster holds back all traffic for a quarter of the TTL, when a renewal is due.
func stalledCluster(s *scene) {
	c, proxies := s.openProxied()
	lock := c.try(s.key("k"))
	q := s.enqueue(c, lock.Key, "waiter")
	time.Sleep(time.Until(lock.granted.Add(defaultTTL / 4)))
	for _, proxy := range proxies {
		proxy.Blackhole()
	}
	time.Sleep(defaultTTL / 4)
	for _, proxy := range proxies {
		proxy.Resume()
	}
	time.Sleep(time.Until(lock.granted.Add(defaultTTL)))
	lock.wantHeld()
	q.awaitOrder()
	lock.release().want(agent.OK)
	q.drain(lock.token())
}

// throttled refuses one renewal and one poll, with a Retry-After far beyond their deadlines.
func throttled(s *scene) {
	g := s.startGateway()
	c := s.open(urlOf(g.addrs))
	lock := c.try(s.key("k"))
	q := s.enqueue(c, lock.Key, "waiter")
	g.throttleFirst("Extend", "Acquire")
	time.Sleep(time.Until(lock.granted.Add(defaultTTL)))
	if left := g.throttleFirst(); len(left) > 0 {
		s.Fatalf("the gateway has throttled no %q", left)
	}
	lock.wantHeld()
	q.awaitOrder()
	lock.release().want(agent.OK)
	q.drain(lock.token())

	g.throttleFirst("TryLock", "Acquire")
	refusal := c.acquire(agent.Request{Key: s.key("free"), Try: true}).want(agent.Limited)
	daemontest.WantText(s, refusal.Message, "busy", "retry after 600s")
}

func manyWaiters(s *scene) {
	const permits, maxLongPolls = 25, 32
	count, g := longtest.Pick(100, 600), s.startGateway()
	c := s.openOn(startAgent(s.T, s.language), urlOf(g.addrs))
	request := agent.Request{Key: s.key("k"), Permits: permits}
	var calls []*call
	for range permits {
		calls = append(calls, c.hold(request))
	}
	for range count {
		calls = append(calls, c.acquire(request))
	}

	polls, longPolling := map[string]int{}, map[string]bool{} // by request id
	refreshed := 0
	s.until(func() error {
		delivered, _ := g.take()
		for _, e := range slices.DeleteFunc(delivered, func(e exchange) bool { return e.method != "Acquire" }) {
			id := e.request.RequestID
			polls[id]++
			if polls[id] == 2 {
				refreshed++
			}
			if e.request.Wait != "0.001s" {
				longPolling[id] = true
			}
		}
		if refreshed < count {
			return fmt.Errorf("%d of %d waiters have polled again", refreshed, count)
		}
		return nil
	})
	if len(longPolling) > maxLongPolls {
		s.Errorf("%d waiters make long polls, want at most %d", len(longPolling), maxLongPolls)
	}

	releases := make([]*call, len(calls))
	var serving sync.WaitGroup
	for i, lock := range calls {
		serving.Go(func() {
			select {
			case <-lock.Done:
				releases[i] = lock.release()
			case <-time.After(patience):
			}
		})
	}
	serving.Wait()
	for i, lock := range calls {
		if releases[i] == nil {
			s.Fatalf("waiter %d of %d was not served", i, len(calls))
		}
		lock.want(agent.OK)
		releases[i].want(agent.OK)
	}
	s.awaitFree(request.Key)
}
