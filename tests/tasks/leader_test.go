package tasks_test

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/longtest"
)

// leaderSteps has the text before which each step of the leader lies.
var leaderSteps = map[string]string{
	"before the transaction": "return s.guard.Do(",
	"after the check":        "_, err := tx.Exec(",
	"before the commit":      "return err\n\t})",
}

func TestLeader(t *testing.T) {
	t.Parallel()
	page := block(t, "leader.md", "go", "func main")
	hooked := withSteps(t, page, leaderSteps)
	unchanged, program := buildGo(t, page), buildGo(t, hooked)
	unfenced := buildGo(t, edit(t, hooked, "s.guard.Do(ctx, s.db, key, term,", "pgx.BeginFunc(ctx, s.db,"))
	unlocked := buildGo(t, edit(t, page, `const key = "scheduler/leader"`, `var key = os.Getenv("NODE")`))
	g := newServiceGuide(t, "leader.md")
	defer g.cases.Wait()

	check := func(name, program string, faults func(*service)) {
		g.run(name, program, func(s *service) {
			faults(s)
			leaderCheck(s)
		})
	}
	check("several renewals and a shutdown", unchanged, leaderCalm)
	check("killed between steps", unchanged, func(s *service) { leaderKilled(s, "") })
	for step := range leaderSteps {
		check("killed "+step, program, func(s *service) { leaderKilled(s, step) })
		check("paused "+step, program, func(s *service) { leaderPaused(s, step) })
	}
	check("cut off from the store", unchanged, func(s *service) { leaderCutOff(s, "DLM_BACKEND") })
	check("cut off from everything", unchanged, func(s *service) { leaderCutOff(s, "DLM_BACKEND", "DATABASE_URL") })
	check("store down", unchanged, leaderOutage)

	g.run("wrong database", unchanged, (*service).reportsWrongDatabase)
	g.run("fails without the fence", unfenced, func(s *service) {
		leaderPaused(s, "before the transaction")
		if leaderOverlaps(s) == 0 {
			s.t.Error("the check finds no late write")
		}
	})
	g.run("fails without the lock", unlocked, func(s *service) {
		s.start("a")
		s.start("b")
		for _, node := range []string{"a", "b", "a", "b"} {
			leaderAwaitWork(s, node)
		}
		if leaderOverlaps(s) == 0 {
			s.t.Error("the check finds no second leader")
		}
	})
}

// leaderCheck checks the task's result.
func leaderCheck(s *service) {
	if n := leaderOverlaps(s); n != 0 {
		s.t.Errorf("%d writes show two leaders at work: %v", n, s.query("SELECT * FROM work ORDER BY id"))
	}
}

// leaderOverlaps counts the writes that follow one of a later term, or of another node in the same term.
func leaderOverlaps(s *service) int {
	return s.number("SELECT count(*) FROM work w JOIN work e ON e.id < w.id AND (e.term > w.term OR e.term = w.term AND e.node <> w.node)")
}

// leaderAwaitWork waits for a new write of the node.
func leaderAwaitWork(s *service, node string) {
	s.t.Helper()
	last := s.number("SELECT coalesce(max(id), 0) FROM work")
	s.await(fmt.Sprintf("EXISTS (SELECT FROM work WHERE id > %d AND node = '%s')", last, node))
}

// leaderPair returns a leader, which has reached the step if there is one, and a standby.
func leaderPair(s *service, step string, env ...string) (a, b *process) {
	a = s.start("a", append(env, "STOP_AT="+step)...)
	a.awaitOutput("a leads in term")
	if step == "" {
		leaderAwaitWork(s, "a")
	} else {
		a.awaitOutput("at the step")
	}
	return a, s.start("b")
}

// leaderAwaitSuccessor waits for b's work after a fault. The time that the page states
// holds on an idle machine, so only the nightly tier checks it.
func leaderAwaitSuccessor(s *service, stated time.Duration) {
	fault := time.Now()
	leaderAwaitWork(s, "b")
	first := time.UnixMilli(int64(s.number("SELECT (extract(epoch FROM min(at)) * 1000)::bigint FROM work WHERE node = 'b'")))
	if took := first.Sub(fault); longtest.Enabled && took > stated {
		s.t.Errorf("the successor worked after %v, and the page says %v", took, stated)
	}
}

// leaderResigns stops one node in order, and waits for the work of the other.
func leaderResigns(s *service, leader *process, next string) {
	leader.signal(syscall.SIGTERM)
	if code := leader.wait(); code != 0 {
		s.t.Errorf("the leader exits with %d", code)
	}
	leaderAwaitWork(s, next)
}

func leaderCalm(s *service) {
	a, b := leaderPair(s, "")
	s.await("(SELECT max(at) - min(at) > '20s' FROM work)")
	if terms := s.number("SELECT count(DISTINCT term) FROM work"); terms != 1 || strings.Contains(b.output(), "b leads") {
		s.t.Errorf("there were %d terms, and the standby printed %q", terms, b.output())
	}
	leaderResigns(s, a, "b")
}

func leaderKilled(s *service, step string) {
	a, _ := leaderPair(s, step)
	a.kill()
	leaderAwaitSuccessor(s, 16*time.Second)
}

func leaderPaused(s *service, step string) {
	a, b := leaderPair(s, step)
	a.pause()
	stated := 21 * time.Second
	if step == "before the transaction" {
		stated = 16 * time.Second
	}
	leaderAwaitSuccessor(s, stated)
	a.resume()
	a.awaitOutput("a no longer leads")
	leaderResigns(s, b, "a")
}

func leaderCutOff(s *service, variables ...string) {
	proxy, env := s.proxy(variables...)
	a, b := leaderPair(s, "", env...)
	proxy.Blackhole()
	leaderAwaitSuccessor(s, 21*time.Second) // the cut may fall inside a transaction
	proxy.Resume()
	a.awaitOutput("a no longer leads")
	leaderResigns(s, b, "a")
}

func leaderOutage(s *service) {
	proxy, env := s.proxy("DLM_BACKEND")
	a := s.start("a", env...)
	leaderAwaitWork(s, "a")
	proxy.Refuse()
	a.awaitOutput("a no longer leads")
	proxy.Resume()
	eventually(s.t, "a leads again", func() bool { return strings.Count(a.output(), "a leads in term") == 2 })
	leaderAwaitWork(s, "a")
}
