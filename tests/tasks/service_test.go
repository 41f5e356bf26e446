package tasks_test

import (
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// This file runs the guides whose program is a service on PostgreSQL.

// stepHook is added to a program. A process waits for SIGCONT when it first reaches the
// step that STOP_AT names. Its context then stays alive until the calling function returns,
// like that of a process that acts before it has noticed its pause.
const stepHook = `
var stopped atomic.Bool

func atStep(ctx *context.Context, step string) (done func()) {
	if step != os.Getenv("STOP_AT") || stopped.Swap(true) {
		return func() {}
	}
	resumed := make(chan os.Signal, 1)
	signal.Notify(resumed, syscall.SIGCONT)
	log.Print("at the step")
	<-resumed
	*ctx = context.WithoutCancel(*ctx)
	return func() { log.Print("past the step") }
}
`

// withSteps adds a hook for each step, before the text that marks it.
func withSteps(t *testing.T, source string, steps map[string]string) string {
	t.Helper()
	for step, text := range steps {
		if n := strings.Count(source, text); n != 1 {
			t.Fatalf("the program has %q %d times, want once", text, n)
		}
		source = edit(t, source, text, fmt.Sprintf("defer atStep(&ctx, %q)()\n%s", step, text))
	}
	return edit(t, source, "import (", "import (\n\"sync/atomic\"") + stepHook
}

// serviceGuide runs the cases of one guide at once, since they mostly wait for a TTL.
type serviceGuide struct {
	t         *testing.T
	page      string
	pg        *servers.Postgres
	databases atomic.Int32
	cases     sync.WaitGroup
}

func newServiceGuide(t *testing.T, page string) *serviceGuide {
	pg := servers.StartPostgres(t, &servers.PostgresConfig{Settings: []string{"max_connections=500"}})
	return &serviceGuide{t: t, page: page, pg: pg}
}

// run starts a case on a database of its own, which it sets up as the page says.
func (g *serviceGuide) run(name, program string, test func(*service)) {
	g.cases.Go(func() {
		g.t.Run(name, func(t *testing.T) {
			s := &service{t: t, pg: g.pg, program: program, database: fmt.Sprint("case", g.databases.Add(1))}
			if _, err := g.pg.Do(t.Context(), "postgres", "CREATE DATABASE "+s.database); err != nil {
				t.Fatal(err)
			}
			setup := edit(t, block(t, g.page, "sh", "dlm schema"), "postgres://app@db.internal/app", "'"+g.pg.URL(s.database)+"'")
			if code := start(t, nil, "sh", "-ec", setup).wait(); code != 0 {
				t.Fatalf("the setup exits with %d", code)
			}
			s.query(block(t, g.page, "sql", "CREATE TABLE"))
			test(s)
		})
	})
}

// service is the program of one case, with its database.
type service struct {
	t        *testing.T
	pg       *servers.Postgres
	program  string
	database string
	nodes    []*process
}

// start runs the program as the named node. env overrides its settings.
func (s *service) start(node string, env ...string) *process {
	address := s.pg.URL(s.database)
	env = append([]string{"NODE=" + node, "DLM_BACKEND=" + address, "DATABASE_URL=" + address}, env...)
	p := start(s.t, env, s.program, node)
	s.nodes = append(s.nodes, p)
	return p
}

// reportsWrongDatabase requires that a node without a store does not look like one that waits.
func (s *service) reportsWrongDatabase() {
	s.start("a", "DLM_BACKEND="+s.pg.URL("mistyped")).awaitOutput("does not exist")
}

// proxy returns a proxy to the database, and settings that send the variables' URLs through it.
func (s *service) proxy(variables ...string) (*servers.Proxy, []string) {
	address, err := url.Parse(s.pg.URL(s.database))
	if err != nil {
		s.t.Fatal(err)
	}
	proxy := servers.StartProxy(s.t, address.Host)
	address.Host = proxy.Addr()
	var env []string
	for _, variable := range variables {
		env = append(env, variable+"="+address.String())
	}
	return proxy, env
}

func (s *service) query(text string) [][]string {
	s.t.Helper()
	rows, err := s.pg.Do(s.t.Context(), s.database, text)
	if err != nil {
		s.t.Fatal(err)
	}
	return rows
}

// number returns the result of a query for one integer.
func (s *service) number(text string) int {
	s.t.Helper()
	n, err := strconv.Atoi(s.query(text)[0][0])
	if err != nil {
		s.t.Fatal(err)
	}
	return n
}

// await waits until a condition in SQL is true. It waits in the server, because a
// connection for each poll would take the CPU from the nodes.
func (s *service) await(condition string) {
	s.t.Helper()
	const loop = "SET statement_timeout = %d; DO $$ BEGIN WHILE (%s) IS NOT TRUE LOOP PERFORM pg_sleep(0.1); END LOOP; END $$"
	if _, err := s.pg.Do(s.t.Context(), s.database, fmt.Sprintf(loop, patience.Milliseconds(), condition)); err != nil {
		s.t.Fatalf("never happened: %s: %v", condition, err)
	}
}
