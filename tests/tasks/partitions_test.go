package tasks_test

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
)

// partitionSteps has the text before which each step of a worker lies.
var partitionSteps = map[string]string{
	"before reading the checkpoint": "err = w.guard.Do(",
	"while reading the checkpoint":  "return tx.QueryRow(",
	"before the work":               "for _, r := range records {",
	"before saving the checkpoint":  "return w.guard.Do(",
	"before the commit":             "\t\treturn err\n\t})\n}\n",
}

// partitionAudit records every checkpoint that goes back.
const partitionAudit = `
CREATE TABLE regress (part int, was bigint, became bigint);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO regress VALUES (OLD.part, OLD.seq, NEW.seq); RETURN NULL; END $$;
CREATE TRIGGER audit AFTER UPDATE ON checkpoint FOR EACH ROW WHEN (NEW.seq < OLD.seq) EXECUTE FUNCTION audit()`

func TestPartitions(t *testing.T) {
	t.Parallel()
	page := block(t, "partitions.md", "go", "func main")
	hooked := withSteps(t, page, partitionSteps)
	unchanged, program := buildGo(t, page), buildGo(t, hooked)
	unfenced := buildGo(t, edit(t, hooked, "w.guard.Do(ctx, w.db, lock.Key, lock.Token,", "pgx.BeginFunc(ctx, w.db,", "lock := ", "_ = "))
	unlocked := buildGo(t, edit(t, hooked, `"records"`, `os.Getenv("NODE")`))
	g := newServiceGuide(t, "partitions.md")
	defer g.cases.Wait()

	check := func(name, program string, faults func(*service)) {
		g.run(name, program, func(s *service) {
			s.query(partitionAudit)
			faults(s)
			partitionsCheck(s)
		})
	}
	check("several renewals, a join and a shutdown", unchanged, partitionsCalm)
	for step := range partitionSteps {
		check("killed "+step, program, func(s *service) { partitionsKilled(s, step) })
		check("paused "+step, program, func(s *service) { partitionsPaused(s, step) })
	}
	check("cut off from the store", unchanged, func(s *service) { partitionsCutOff(s, "DLM_BACKEND") })
	check("cut off from everything", unchanged, func(s *service) { partitionsCutOff(s, "DLM_BACKEND", "DATABASE_URL") })
	check("store down", unchanged, partitionsOutage)

	g.run("wrong database", unchanged, (*service).reportsWrongDatabase)
	for protection, program := range map[string]string{"fence": unfenced, "lock": unlocked} {
		g.run("fails without the "+protection, program, func(s *service) {
			s.query(partitionAudit)
			partitionsPaused(s, "before saving the checkpoint")
			if s.number("SELECT count(*) FROM regress") == 0 {
				s.t.Error("the check finds no checkpoint that went back")
			}
		})
	}
}

// partitionsCheck checks the task's result, once the workers have handled some more records.
func partitionsCheck(s *service) {
	partitionsAdd(s)
	partitionsAwaitDone(s)
	if missed, _ := partitionsHandled(s); len(missed) != 0 {
		s.t.Errorf("no worker has handled %v", missed)
	}
	if regress := s.query("SELECT * FROM regress"); len(regress) != 0 {
		s.t.Errorf("checkpoints went back: %v", regress)
	}
}

// partitionsAdd appends five records to each partition.
func partitionsAdd(s *service) {
	s.query("INSERT INTO record SELECT part, last + n, 'text' FROM (SELECT part, max(seq) AS last FROM record GROUP BY part) p, generate_series(1, 5) n")
}

func partitionsAwaitDone(s *service) {
	s.t.Helper()
	s.await("NOT EXISTS (SELECT FROM record r LEFT JOIN checkpoint c USING (part) WHERE r.seq > coalesce(c.seq, 0))")
}

// partitionsHandled returns the records that the workers have handled never, and more than once.
func partitionsHandled(s *service) (missed, repeated []string) {
	var output strings.Builder
	for _, node := range s.nodes {
		output.WriteString(node.output())
	}
	for _, row := range s.query("SELECT part || '/' || seq FROM record") {
		switch n := strings.Count(output.String(), fmt.Sprintf("handled %s:", row[0])); {
		case n == 0:
			missed = append(missed, row[0])
		case n > 1:
			repeated = append(repeated, row[0])
		}
	}
	return missed, repeated
}

func partitionsCalm(s *service) {
	a := s.start("a")
	partitionsAwaitDone(s)
	b := s.start("b")
	// Each round takes the second for which an idle worker sleeps.
	for round := 0; round < 15 || !strings.Contains(b.output(), "handled"); round++ {
		if round == int(patience.Seconds()) {
			s.t.Fatal("the second worker gets no work")
		}
		partitionsAdd(s)
		partitionsAwaitDone(s)
	}
	eventually(s.t, "b has half of the partitions", func() bool { return strings.Count(b.output(), "starts") == 2 })
	partitionsAdd(s)
	a.signal(syscall.SIGTERM)
	if code := a.wait(); code != 0 {
		s.t.Errorf("the worker exits with %d", code)
	}
	partitionsAwaitDone(s)
	if _, repeated := partitionsHandled(s); len(repeated) != 0 {
		s.t.Errorf("without a fault, %v were handled again", repeated)
	}
}

// partitionsAtStep returns a worker that has reached the step, and starts another.
func partitionsAtStep(s *service, step string) *process {
	a := s.start("a", "STOP_AT="+step)
	a.awaitOutput("at the step")
	s.await("(SELECT count(*) FROM checkpoint) = 3") // the other partitions are idle
	s.start("b")
	return a
}

func partitionsKilled(s *service, step string) { partitionsAtStep(s, step).kill() }

func partitionsPaused(s *service, step string) {
	a := partitionsAtStep(s, step)
	a.pause()
	partitionsAdd(s)
	partitionsAwaitDone(s)
	a.resume()
	a.awaitOutput("past the step")
}

func partitionsCutOff(s *service, variables ...string) {
	proxy, env := s.proxy(variables...)
	a := s.start("a", env...)
	partitionsAwaitDone(s)
	proxy.Blackhole()
	b := s.start("b")
	partitionsAdd(s)
	eventually(s.t, "b has all partitions", func() bool { return strings.Count(b.output(), "starts") >= 4 })
	partitionsAdd(s)
	partitionsAwaitDone(s)
	proxy.Resume()
	eventually(s.t, "a joins again", func() bool { return strings.Count(a.output(), "starts") > 4 })
}

func partitionsOutage(s *service) {
	proxy, env := s.proxy("DLM_BACKEND")
	a := s.start("a", env...)
	partitionsAwaitDone(s)
	proxy.Refuse()
	eventually(s.t, "all partitions stop", func() bool { return strings.Count(a.output(), "stops") == 4 })
	proxy.Resume()
}
