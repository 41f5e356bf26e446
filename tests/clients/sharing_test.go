package clients_test

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/sharing"
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

const window = time.Hour

// languages returns all languages, beginning with the scene's own.
func (s *scene) languages() []agent.Language {
	all := agent.Languages()
	own := slices.Index(all, s.language)
	return slices.Concat(all[own:], all[:own])
}

// runTick starts a takeover of the key JOB@tick, with the default TTL. Its reply comes when it runs.
func (c *client) runTick(job string) *call {
	return c.send(agent.Request{Op: "acquire", Key: job + "@tick", Window: agent.Millis(window)})
}

// goTick starts the same with the Go client and a job that returns at once. The result waits for its end.
func (s *scene) goTick(job string) (ended func() error) {
	takeover, err := dlm.NewTakeover(s.manager, job, window, nil)
	must(s, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = takeover.Do(s.Context(), "tick", func(context.Context) error { return nil })
	}()
	return func() error {
		s.Helper()
		s.await("the Go client's call of "+job+" ends", done)
		return err
	}
}

// sharingDefaults holds a tick and an item beyond their first terms, while others wait for both.
func sharingDefaults(s *scene) {
	c, job := s.open(s.url), s.key("job")
	pick := agent.Request{Op: "acquire", Key: s.key("pool"), Items: []string{"a"}}
	run, item := c.runTick(job), c.send(pick)
	run.want(agent.OK)
	item.want(agent.OK)
	standby, goStandby, next := c.runTick(job), s.goTick(job), c.send(pick)

	time.Sleep(defaultTTL)
	run.wantHeld()
	item.wantHeld()
	standby.wantPending()
	next.wantPending()
	if info, err := s.manager.GetLock(s.Context(), run.Key+sharing.StandbySuffix); err != nil || len(sharing.Standbys(info)) != 2 {
		s.Errorf("the standbys are listed as %+v, %v; want this language's and Go's", info, err)
	}
	run.release().want(agent.OK)
	item.release().want(agent.OK)
	standby.want(agent.Held)
	daemontest.WantError(s, goStandby(), dlm.ErrHeld)
	s.wantHolders(run.Key + sharing.StandbySuffix)
	s.wantHolders(s.key("pool/a"), next.token())
}

// killedRunner has another language's runner die. This language takes over, and all others skip the tick.
func killedRunner(s *scene) {
	job, victim := s.key("job"), startAgent(s.T, s.languages()[1])
	first := s.openOn(victim, s.url).hold(agent.Request{Key: job + "@tick", Window: agent.Millis(window), TTL: agent.Millis(9 * time.Second)})
	c := s.open(s.url)
	second := c.runTick(job)
	victim.Kill()
	if second.token() <= first.token() {
		s.Errorf("the token %d follows %d", second.token(), first.token())
	}

	goStandby := s.goTick(job)
	var standbys []*call
	for _, a := range s.agents {
		standbys = append(standbys, s.openOn(a, s.url).runTick(job))
	}
	second.release().want(agent.OK)
	c.send(agent.Request{Op: "close"}).want(agent.OK)
	daemontest.WantError(s, goStandby(), dlm.ErrHeld)
	for _, standby := range standbys {
		standby.want(agent.Held)
	}
	s.wantHolders(second.Key, second.token())
	command := servers.ChildCommand(s.bounded(), dlmPath, "--backend", s.url, "run", "--takeover", "1h", second.Key, "--", "true")
	command.Env = servers.ChildEnv(s.TempDir())
	if output, _ := command.CombinedOutput(); command.ProcessState.ExitCode() != 75 {
		s.Errorf("dlm run ended with %v, want it to skip the tick: %s", command.ProcessState, output)
	}

	must(s, s.goTick(s.key("go"))())
	s.open(s.url).runTick(s.key("go")).want(agent.Held)
}

// onePool passes an item from Go through all languages in their order of arrival, and back to Go.
func onePool(s *scene) {
	pool, items := s.key("pool"), []string{"broken", "dev/0"}
	goAcquire := func(ctx context.Context) (*dlm.Lock, error) {
		_, lock, err := dlm.AcquireAny(ctx, s.manager, pool, items, time.Hour, &dlm.AcquireOptions{Label: "go"})
		return lock, err
	}
	s.goLock(pool+"/broken", &dlm.AcquireOptions{Label: "repair"})
	first, err := goAcquire(s.bounded())
	must(s, err)
	queue := sharing.QueueKey(pool, items)
	awaitPool := func(holder string, waiting int) {
		s.Helper()
		want := []sharing.Pool{{Name: pool, Waiting: waiting, Queues: []string{queue}, Items: []sharing.Item{
			{Name: "broken", Key: pool + "/broken", Holder: "repair", OutOfService: true},
			{Name: "dev/0", Key: first.Key, Holder: holder},
		}}}
		s.until(func() error {
			got := sharing.Pools([]dlm.LockInfo{*s.info(queue), *s.info(pool + "/broken"), *s.info(first.Key)})
			if !reflect.DeepEqual(got, want) {
				return fmt.Errorf("the pool is %+v, want %+v", got, want)
			}
			return nil
		})
	}

	var callers []*call
	for i, language := range s.languages() {
		c := s.openOn(s.agents[language], s.url)
		c.acquire(agent.Request{Key: pool, Items: items, Try: true}).want(agent.Held)
		callers = append(callers, c.acquire(agent.Request{Key: pool, Items: items, Label: string(language)}))
		awaitPool("go", i+1)
	}
	var last *dlm.Lock
	granted := make(chan struct{})
	go func() {
		defer close(granted)
		last, err = goAcquire(s.Context())
	}()
	awaitPool("go", len(callers)+1)

	token := first.Token
	s.goRelease(first)
	for i, caller := range callers {
		reply := caller.want(agent.OK)
		if reply.Item != "dev/0" || reply.Token <= token {
			s.Errorf("%v got %+v after the token %d", caller, reply, token)
		}
		token = reply.Token
		awaitPool(caller.Label, len(callers)-i)
		caller.release().want(agent.OK)
	}
	s.await("the Go client gets an item", granted)
	must(s, err)
	s.wantHolders(first.Key, last.Token)
	s.awaitQueue(pool + "/broken")
}

// severalItems has a client yield one of its two items to an earlier caller in Go.
func severalItems(s *scene) {
	pool := s.key("pool")
	b := s.goLock(pool+"/b", &dlm.AcquireOptions{})
	c := s.open(s.url)
	both := c.acquire(agent.Request{Key: pool, Items: []string{"b", "a"}, Count: 2})
	s.until(func() error {
		later := sharing.Rank(time.Now().Add(time.Minute), 0)
		if len(s.info(pool+"/a").Holders) == 0 || !sharing.Outranked(later, s.info(b.Key)) {
			return fmt.Errorf("%v does not hold a and wait for b with a rank", both)
		}
		return nil
	})
	c.acquire(agent.Request{Key: pool, Items: []string{"a", "c"}}).want(agent.OK)

	earlier := sharing.Rank(time.Now().Add(-time.Hour), 0) + sharing.ItemRole("a")
	a, err := s.manager.Acquire(s.bounded(), pool+"/a", time.Hour, &dlm.AcquireOptions{Label: earlier})
	must(s, err)
	s.goRelease(a)
	s.goRelease(b)
	if reply := both.want(agent.OK); reply.Item != "b,a" {
		s.Errorf("%v got %+v", both, reply)
	}
	both.release().want(agent.OK)
	s.awaitFree(a.Key)
	s.awaitFree(b.Key)
}

// sharingUnderLimits has a client that may use neither the window nor the short TTL of a pool's queue.
func sharingUnderLimits(s *scene) {
	c := s.open(strings.Replace(s.url, appToken, limitedToken, 1))
	run := c.runTick(s.key("job"))
	if reply := run.reply(); reply.Error == agent.OK || !strings.Contains(reply.Message, "cannot stay locked for the window") {
		s.Errorf("%v returned %+v, want the window to be refused", run, reply)
	}
	s.awaitFree(run.Key)
	c.send(agent.Request{Op: "acquire", Key: s.key("pool"), Items: []string{"a"}}).want(agent.OK)
}
