package clients_test

import (
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/clients/agent"
)

func sharedLocks(s *scene) {
	c, key := s.open(s.url), s.key("k")
	goReader := s.goLock(key, &dlm.AcquireOptions{Shared: true})
	reader := c.hold(agent.Request{Key: key, Shared: true, Try: true})
	s.wantHolders(key, goReader.Token, reader.token())
	c.acquire(agent.Request{Key: key, Try: true}).want(agent.Held)

	goWriter := s.goWaiter(key)
	s.awaitQueue(key, "go")
	lateReader := c.acquire(agent.Request{Key: key, Shared: true, Label: "reader"})
	s.awaitQueue(key, "go", "reader")
	s.goRelease(goReader)
	s.wantHolders(key, reader.token())
	reader.release().want(agent.OK)
	writer := goWriter()
	s.wantHolders(key, writer.Token)
	lateReader.wantPending()
	s.goRelease(writer)
	s.wantHolders(key, lateReader.token())
}

func semaphore(s *scene) {
	c, key := s.open(s.url), s.key("k")
	goPermit := s.goLock(key, &dlm.AcquireOptions{Limit: 2})
	permit := c.hold(agent.Request{Key: key, Permits: 2, Try: true})
	c.acquire(agent.Request{Key: key, Permits: 2, Try: true}).want(agent.Held)
	c.acquire(agent.Request{Key: key, Permits: 3}).want(agent.Invalid)
	_, err := s.manager.Acquire(s.bounded(), key, time.Minute, &dlm.AcquireOptions{Limit: 2, NoWait: true})
	daemontest.WantError(s, err, dlm.ErrHeld)

	waiter := c.acquire(agent.Request{Key: key, Permits: 2, Label: "third"})
	s.awaitQueue(key, "third")
	s.goRelease(goPermit)
	s.wantHolders(key, permit.token(), waiter.token())
}

// election passes the leadership to Go and back. Both sides must name the same leader.
func election(s *scene) {
	c, key := s.open(s.url), s.key("k")
	goNode, err := dlm.NewLeaderElection(s.manager, key, "go", &dlm.ElectionConfig{TTL: time.Hour})
	must(s, err)
	wantLeader := func(want dlm.LeaderInfo) {
		s.Helper()
		seenByGo, err := goNode.Leader(s.bounded())
		must(s, err)
		seen := c.send(agent.Request{Op: "leader", Key: key}).want(agent.OK)
		if seenByGo != want || seen.Leader != want.NodeID || seen.Token != want.Term {
			s.Errorf("Go sees the leader %+v, and the client %q in term %d; want %+v", seenByGo, seen.Leader, seen.Token, want)
		}
	}
	wantLeader(dlm.LeaderInfo{})
	first := c.send(agent.Request{Op: "campaign", Key: key, Label: "eu/web-1", TTL: longTTL})
	wantLeader(dlm.LeaderInfo{NodeID: "eu/web-1", Term: first.token()})

	elected := make(chan struct{})
	must(s, goNode.Start(s.Context(), &dlm.ElectionCallbacks{OnElected: func(context.Context, int64) { close(elected) }}))
	s.awaitQueue(key, "go")
	second := c.send(agent.Request{Op: "campaign", Key: key, Label: "web-2", TTL: longTTL})
	s.awaitQueue(key, "go", "web-2")
	first.release().want(agent.OK)
	s.await("the Go candidate is elected", elected)
	wantLeader(dlm.LeaderInfo{NodeID: "go", Term: goNode.Term()})
	second.wantPending()
	must(s, goNode.Stop(s.bounded()))
	wantLeader(dlm.LeaderInfo{NodeID: "web-2", Term: second.token()})
}

func getAndList(s *scene) {
	c, key := s.open(s.url), s.key(`é "名" \ 🔒 ?&%`)
	get := func() agent.KeyInfo { return c.send(agent.Request{Op: "get", Key: key}).want(agent.OK).KeyInfo }
	if got := get(); got.Key != key || len(got.Holders)+got.Waiters != 0 {
		s.Errorf("a free key is %+v", got)
	}
	lock := c.hold(agent.Request{Key: key, Label: "holder"})
	s.enqueue(c, key, "waiter")
	want := agent.KeyInfo{Key: key, Holders: []agent.Holder{{Owner: lock.Reply.Owner, Token: lock.token()}}, Waiters: 2}
	listed := c.send(agent.Request{Op: "list", Prefix: s.key("")}).want(agent.OK).Keys
	if got := get(); !reflect.DeepEqual(got, want) || !reflect.DeepEqual(listed, []agent.KeyInfo{want}) {
		s.Errorf("get returned %+v and list %+v, want %+v", got, listed, want)
	}
}

// listPages has a gateway that makes the node return one key for each page.
func listPages(s *scene) {
	keys := []string{s.key("a"), s.key("b"), s.key("c")}
	for _, key := range keys {
		s.goLock(key, nil)
	}
	g := s.startGateway()
	listed := s.open(urlOf(g.addrs)).send(agent.Request{Op: "list", Prefix: s.key("")}).want(agent.OK).Keys
	if !slices.EqualFunc(listed, keys, func(info agent.KeyInfo, key string) bool { return info.Key == key }) {
		s.Errorf("list returned %+v, want %q", listed, keys)
	}
	delivered, _ := g.take()
	if pages := slices.DeleteFunc(delivered, func(e exchange) bool { return e.method != "List" }); len(pages) < len(keys) {
		s.Errorf("list read %d pages, want at least %d", len(pages), len(keys))
	}
}
