package cmd_test

import (
	"strings"
	"syscall"
	"testing"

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

	// The driver's own log must not appear.
	waiting, _ := worker.hold(t, "k")
	server.Restart()
	waiting.let()
}
