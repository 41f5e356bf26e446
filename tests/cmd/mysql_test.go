package cmd_test

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestMySQL(t *testing.T) {
	t.Parallel()
	server := servers.StartMySQL(t)
	server.MustDo("CREATE USER worker IDENTIFIED BY 'S3CRET@/'")
	admin, worker := store{url: server.URL()}, store{url: "worker:S3CRET@/@tcp(" + server.Addr() + ")/test?parseTime=true"}

	admin.fails(t, 69, "dlm schema apply", "run", "k", "true")
	server.MustDo(store{url: server.URL("table=printed")}.run(t, 0, "schema", "print", "--grant", "worker"))
	store{url: worker.url + "&table=printed"}.run(t, 0, "run", "k", "true")
	admin.run(t, 0, "schema", "apply")
	worker.fails(t, 69, "--grant", "run", "k", "true")
	admin.run(t, 0, "schema", "apply", "--grant", "worker@%")
	worker.run(t, 0, "doctor")
	if said := admin.fails(t, 64, "xxxxx", "run", "--ttl", worker.url, "k", "true"); strings.Contains(said, "S3CRET") {
		t.Errorf("the message has the password: %s", said)
	}

	// Each attempt is a new process, which has only the server's clock to see the expiry by.
	holder, token := worker.hold(t, "crash", "--ttl", "3s")
	worker.run(t, 75, "run", "-n", "crash", "true")
	holder.signal(syscall.SIGKILL)
	eventually(t, "the lock has expired", func() bool { return len(worker.get(t, "crash").Holders) == 0 })
	store{url: worker.url + "&server_clock=false"}.run(t, 75, "run", "-n", "crash", "true")
	next := strings.TrimSpace(worker.run(t, 0, append([]string{"run", "-n", "crash"}, untilEOF...)...))
	if number(t, next) <= number(t, token) {
		t.Errorf("token %s follows %s", next, token)
	}

	// The driver's own log must not appear. The lock must outlast the restart, whose length
	// depends on the machine; otherwise its loss is the right result.
	waiting, _ := worker.hold(t, "k", "--ttl", "1h")
	server.Restart()
	waiting.let()
}

// jobsNeedOneConnectionEach runs 16 jobs on an account with 20 connections.
func jobsNeedOneConnectionEach(t *testing.T, server *servers.MySQL) {
	const jobs = 16
	server.MustDo("CREATE USER limited WITH MAX_USER_CONNECTIONS 20")
	store{url: server.URL()}.run(t, 0, "schema", "apply", "--grant", "limited@%")
	s := store{url: "limited@tcp(" + server.Addr() + ")/test"}
	first, _ := s.hold(t, "limited")
	var waiters []*process
	for range jobs - 1 {
		waiters = append(waiters, s.queue(t, "limited"))
	}
	if n := server.MustDo("SELECT count(*) FROM information_schema.processlist WHERE user = 'limited'")[0][0]; n != strconv.Itoa(jobs) {
		t.Errorf("%d jobs have %s connections", jobs, n)
	}
	first.let()
	for _, p := range waiters {
		p.line()
		p.let()
	}
}

// The holder outlasts its TTL while many processes write its row, and then all of them run.
func TestMySQLCrowd(t *testing.T) {
	t.Run("mysql", func(t *testing.T) { testMySQLCrowd(t, servers.StartMySQL(t)) })
	if longtest.Enabled {
		t.Run("mariadb", func(t *testing.T) { testMySQLCrowd(t, servers.StartMariaDB(t)) })
	}
}

func testMySQLCrowd(t *testing.T, server *servers.MySQL) {
	t.Run("connections", func(t *testing.T) { jobsNeedOneConnectionEach(t, server) })
	const together, ttl = 10, 3 * time.Second
	waiters := longtest.Pick(30, 100)
	f, s := rig.Fixture{T: t}, store{url: server.URL("create_schema=true")}
	backend, err := dlmurl.OpenBackend(f.Ctx(), s.url)
	f.Must(err)
	m := f.Manage(backend, nil)
	held := f.Acquire(m, "k", ttl)
	tokens := filepath.Join(t.TempDir(), "tokens")
	var all []*process
	// Starting all at once would leave the server, which shares the machine, no CPU time.
	for range waiters / together {
		for range together {
			all = append(all, s.start(t, "run", "k", "--", "sh", "-c", `echo $DLM_TOKEN >>"$0"`, tokens))
		}
		for _, p := range all[len(all)-together:] {
			p.says("waiting for")
		}
		f.Held(held)
	}
	queued := time.Now()
	f.Until("the holder has renewed for longer than its TTL", func() bool {
		f.Held(held)
		return held.Deadline().After(queued.Add(2 * ttl))
	})
	if i := s.get(t, "k"); len(i.Waiters) != waiters {
		t.Errorf("%d waiters, want %d", len(i.Waiters), waiters)
	}
	f.Release(held)
	for _, p := range all {
		p.expect(0)
	}
	text, err := os.ReadFile(tokens)
	f.Must(err)
	last, granted := held.Token, strings.Fields(string(text))
	for _, token := range granted {
		if number(t, token) <= last {
			t.Errorf("token %s follows %d", token, last)
		}
		last = number(t, token)
	}
	if len(granted) != waiters {
		t.Errorf("%d of %d jobs ran", len(granted), waiters)
	}
}
