package clients_test

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/tests/clients/agent"
)

// loseGrant returns a client that loses the responses to its first grant, and to the
// Extend that confirms it.
func (s *scene) loseGrant() (*client, *gateway) {
	g := s.startGateway()
	g.loseFirst(exchange.grants, exchange.extends)
	return s.open(urlOf(g.addrs)), g
}

// wantLostGrant requires the lock to be the grant whose response was lost, with its full TTL.
func (s *scene) wantLostGrant(lock *call, g *gateway) {
	s.Helper()
	token := lock.token()
	if lost := s.takeLost(g, 2)[0].response.Token; token != lost {
		s.Errorf("got token %d, but the lost response had %d", token, lost)
	}
	holders := s.info(lock.Key).Holders
	if len(holders) != 1 || holders[0].Token != token || holders[0].TTL != time.Duration(lock.TTL) {
		s.Errorf("the holders are %+v, want token %d for %v", holders, token, time.Duration(lock.TTL))
	}
	lock.release().want(agent.OK)
	s.awaitFree(lock.Key)
}

func lostTry(s *scene) {
	c, g := s.loseGrant()
	s.wantLostGrant(c.acquire(agent.Request{Key: s.key("k"), Try: true}), g)
}

func lostGrant(s *scene) {
	c, g := s.loseGrant()
	holder := s.goLock(s.key("k"), nil)
	waiter := c.acquire(agent.Request{Key: holder.Key, Label: "waiter"})
	s.awaitQueue(holder.Key, "waiter")
	s.goRelease(holder)
	s.wantLostGrant(waiter, g)
}

// noResponseToTry loses every grant. The try fails, and must not block the key for its TTL.
func noResponseToTry(s *scene) {
	g, key := s.startGateway(), s.key("k")
	g.loseAll(exchange.grants)
	s.open(urlOf(g.addrs)).acquire(agent.Request{Key: key, Try: true}).want(agent.Unavailable)
	s.awaitWithdrawal(g)
	s.awaitFree(key)
}

func (s *scene) awaitWithdrawal(g *gateway) {
	s.Helper()
	s.until(func() error {
		if delivered, _ := g.take(); !slices.ContainsFunc(delivered, exchange.releases) {
			return errors.New("the request was not withdrawn")
		}
		return nil
	})
}

func lostRenewal(s *scene) {
	g := s.startGateway()
	lock := s.open(urlOf(g.addrs)).hold(agent.Request{Key: s.key("k"), TTL: renewedTTL})
	g.loseFirst(exchange.extends)
	lock.awaitRenewal()
	s.takeLost(g, 1)
	s.wantHolders(lock.Key, lock.token())
	lock.release().want(agent.OK)
}

// lostRelease has a successor, which the repeated release must leave alone.
func lostRelease(s *scene) {
	g := s.startGateway()
	c := s.open(urlOf(g.addrs))
	lock := c.hold(agent.Request{Key: s.key("k")})
	q := s.enqueue(c, lock.Key, "successor")
	g.loseFirst(exchange.releases)
	lock.release().want(agent.OK)
	s.takeLost(g, 1)
	q.drain(lock.token())
}

func manyLocks(s *scene) {
	const count = 50
	g := s.startGateway()
	c := s.open(urlOf(g.addrs))
	var locks []*call
	for i := range count {
		locks = append(locks, c.acquire(agent.Request{Key: s.key(fmt.Sprint(i)), TTL: renewedTTL}))
	}
	pending := map[string]bool{}
	for _, lock := range locks {
		lock.want(agent.OK)
		pending[lock.Key] = true
	}
	g.take()

	requests := 0
	s.until(func() error {
		delivered, _ := g.take()
		for _, e := range slices.DeleteFunc(delivered, func(e exchange) bool { return e.method != "Extend" }) {
			requests++
			delete(pending, e.request.Key)
			for _, lock := range e.request.Locks {
				delete(pending, lock.Key)
			}
		}
		if len(pending) > 0 {
			return fmt.Errorf("%d locks were not renewed", len(pending))
		}
		return nil
	})
	if requests > count/5 {
		s.Errorf("renewing %d locks took %d requests", count, requests)
	}
	for _, lock := range locks {
		lock.wantHeld()
	}
}
