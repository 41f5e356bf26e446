package clients_test

import (
	"bytes"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// pausedProcess stops a process that holds one key, and is granted another meanwhile.
func pausedProcess(s *scene) {
	const ttl = agent.Millis(9 * time.Second)
	a, held, awaited := startAgent(s.T, s.language), s.key("held"), s.key("awaited")
	c := s.openOn(a, s.url)
	blocker := s.goLock(awaited, nil)
	waiter := c.acquire(agent.Request{Key: awaited, Label: "paused", TTL: ttl})
	s.awaitQueue(awaited, "paused")
	lock := c.hold(agent.Request{Key: held, TTL: ttl})
	lock.wantHeld()

	s.pause(a)
	s.goRelease(blocker)
	successor, overtaker := s.goLock(held, nil), s.goLock(awaited, nil)
	firstCheck := lock.check()
	must(s, syscall.Kill(a.Pid(), syscall.SIGCONT))

	if state := firstCheck.want(agent.OK); state.Held {
		s.Errorf("the first check after the pause says %+v, while another client holds the key", state)
	}
	lock.wantLost(agent.Expired)
	s.wantHolders(held, successor.Token)

	s.awaitQueue(awaited, "paused")
	waiter.wantPending() // the grant that arrived during the pause has expired
	s.goRelease(overtaker)
	s.wantHolders(awaited, waiter.token())
}

// pause returns when the agent has stopped.
func (s *scene) pause(a *agent.Agent) {
	must(s, syscall.Kill(a.Pid(), syscall.SIGSTOP))
	servers.Until(s, "the agent stops", func() bool {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", a.Pid()))
		must(s, err)
		return bytes.Contains(stat, []byte(") T "))
	})
}

// killedWaiter hides the death from the node, as a gateway can.
func killedWaiter(s *scene) {
	a, key, proxy := startAgent(s.T, s.language), s.key("k"), servers.StartProxy(s, s.nodes[0].Addr())
	holder := s.goLock(key, nil)
	q := s.enqueue(s.openOn(a, urlOf([]string{proxy.Addr()})), key, "killed")
	proxy.Blackhole()
	a.Kill()
	s.goRelease(holder)
	s.wantHolders(key, q.goGranted().Token)
}

func forcedRelease(s *scene) {
	c := s.open(s.url)
	renewed, idle := c.hold(agent.Request{Key: s.key("renewed"), TTL: renewedTTL}), c.hold(agent.Request{Key: s.key("idle")})
	for _, lock := range []*call{renewed, idle} {
		_, err := s.manager.ForceRelease(s.bounded(), lock.Key, lock.token())
		must(s, err)
	}
	successor := s.goLock(renewed.Key, nil)
	idle.release().want(agent.Lost) // no renewal has noticed it
	renewed.wantLost(agent.Removed)
	s.wantHolders(renewed.Key, successor.Token)
}
