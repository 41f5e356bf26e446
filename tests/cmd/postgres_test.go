package cmd_test

import (
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// The scenarios share a server and use different schemas.
func TestPostgres(t *testing.T) {
	t.Parallel()
	dir := socketDir(t)
	pg := servers.StartPostgres(t, &servers.PostgresConfig{
		Settings: []string{"unix_socket_directories=" + dir},
		HBA:      []string{"local all all trust", "host all all 127.0.0.1/32 password"},
	})
	pg.MustDo("postgres", "CREATE ROLE worker LOGIN PASSWORD 'pw'")
	t.Run("schema", func(t *testing.T) { testPostgresSchema(t, pg) })
	t.Run("wrong password", func(t *testing.T) { testPostgresWrongPassword(t, pg) })
	t.Run("URL forms", func(t *testing.T) { testPostgresURLForms(t, pg, dir) })
	t.Run("journal", func(t *testing.T) { testPostgresJournal(t, pg) })
	t.Run("holder killed", func(t *testing.T) { testPostgresHolderKilled(t, pg) })
}

func testPostgresSchema(t *testing.T, pg *servers.Postgres) {
	admin := func(params string) store { return store{url: pg.URL("postgres") + "&" + params} }
	worker := func(params string) store { return store{url: pg.URLFor("worker", "pw", "postgres") + "&" + params} }

	admin("schema=a").run(t, 78, "doctor") // and creates nothing
	admin("schema=a&create_schema=false").fails(t, 69, "dlm schema apply", "run", "k", "true")
	admin("schema=a").run(t, 0, "schema", "apply")
	grants := regexp.MustCompile(`GRANT .*;`).FindAllString(worker("schema=a").run(t, 78, "doctor"), -1)
	pg.MustDo("postgres", strings.Join(grants, "\n"))
	worker("schema=a").run(t, 0, "run", "k", "true")
	admin("schema=a").fails(t, 69, "no_such_role", "schema", "apply", "--grant", "no_such_role")

	pg.MustDo("postgres", store{}.run(t, 0, "schema", "print", "--grant", "worker"))
	worker("mode=table").run(t, 0, "run", "k", "true")
	worker("mode=advisory").run(t, 0, "run", "k", "true")

	pg.MustDo("postgres", "CREATE TABLE public.keys (id int)")
	admin("schema=public").fails(t, 69, `"public"."keys" already exists`, "schema", "apply")
	admin("shema=a").fails(t, 64, "shema", "ls")
	if out := admin("schema=b&create_schema=true").run(t, 0, "doctor"); !strings.Contains(out, "including doctor, creates") {
		t.Errorf("doctor says %s", out)
	}
}

// The URL has no sslmode, so the client tries TLS first.
func testPostgresWrongPassword(t *testing.T, pg *servers.Postgres) {
	const cause = "password authentication failed"
	s := journalIn("postgres://worker:bad@" + pg.Addr() + "/postgres")
	for _, said := range []string{
		s.fails(t, 69, cause, "run", "k", "true"),
		s.fails(t, 69, cause, "ls"),
		s.fails(t, 69, cause, "history"),
		s.fails(t, 69, cause, "schema", "apply"),
		s.fails(t, 69, cause, "schema", "apply", "--only", "fencing"),
		s.run(t, 78, "doctor"),
	} {
		t.Log(said)
		if !strings.Contains(said, cause) || strings.Contains(said, "tls error") {
			t.Errorf("dlm says %s", said)
		}
	}
}

func testPostgresJournal(t *testing.T, pg *servers.Postgres) {
	url := pg.URL("postgres") + "&schema=j&create_schema=true"
	s := store{url: url, env: []string{"DLM_JOURNAL=" + url}}
	if out := s.run(t, 0, "doctor"); !strings.Contains(out, "the first hold creates it") {
		t.Errorf("doctor says %s", out)
	}
	s.fails(t, 69, "no history has been recorded", "history")
	// The command ends when it finds its own hold, so the tables exist before dlm exits.
	s.run(t, 3, "run", "k", "--", "sh", "-c", `until "$0" history k 2>&1 | grep -q ' held '; do sleep 0.1; done; exit 3`, binary)
	if out := s.run(t, 0, "history", "k"); !regexp.MustCompile(` 3 +released `).MatchString(out) {
		t.Errorf("history says %s", out)
	}
	pg.MustDo("postgres", "GRANT USAGE ON SCHEMA j TO worker; GRANT SELECT ON ALL TABLES IN SCHEMA j TO worker")
	s.env = []string{"DLM_JOURNAL=" + pg.URLFor("worker", "pw", "postgres") + "&schema=j"}
	if out := s.run(t, 78, "doctor", "--strict"); !regexp.MustCompile(`holds are not recorded.*permission denied`).MatchString(out) {
		t.Errorf("for a role that may only read, doctor says %s", out)
	}
}

func testPostgresURLForms(t *testing.T, pg *servers.Postgres, socketDir string) {
	s, port := withEnv(pg.URL("postgres")+"&schema=u"), strconv.Itoa(pg.Port())
	s.run(t, 0, "schema", "apply", "--grant", "worker")
	tcp := "postgresql://worker@" + pg.Addr() + "/postgres?schema=u"
	sameLocks(t, s,
		withEnv("postgres:///postgres?schema=u ", "PGHOST=127.0.0.1", "PGPORT="+port, "PGUSER=worker", "PGPASSWORD=pw"),
		withEnv("postgres:///postgres?schema=u&user=worker&host="+socketDir+"&port="+port),
		withEnv("postgres://worker@"+url.QueryEscape(socketDir)+":"+port+"/postgres?schema=u"),
		withEnv("host=127.0.0.1 port="+port+" dbname=postgres user=worker schema=u password='pw'"),
		withEnv(tcp+"&password=pw&options=-c%20search_path=other&pool_max_conns=1&pgbouncer=true&create_schema=false"),
		withEnv(tcp+"&password_file="+writeFile(t, "secret", "pw\n")),
	)
}

// The advisory lock of a holder that was killed is free long before its TTL.
func testPostgresHolderKilled(t *testing.T, pg *servers.Postgres) {
	s := store{url: pg.URL("postgres") + "&create_schema=true&mode=advisory"}
	p := s.start(t, "run", "--ttl", "1h", "k", "--", "sh", "-c", "echo $$; exec sleep 1000")
	pid := int(number(t, p.line()))
	waiter := s.queue(t, "k")
	p.signal(syscall.SIGKILL)
	p.expect(-int(syscall.SIGKILL))
	eventually(t, "the command is killed", func() bool { return !alive(pid) })
	waiter.line()
	waiter.let()
}
