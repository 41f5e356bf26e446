//go:build long

package clients_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// TestPythonServers runs the Python client in gunicorn, Django, FastAPI and Celery.
func TestPythonServers(t *testing.T) {
	var err error
	dlmPath, err = servers.BuildDLM(t.TempDir())
	must(t, err)
	install := exec.CommandContext(t.Context(), "../../scripts/python-tools.sh", "servers")
	install.Stderr = t.Output()
	tools, err := install.Output()
	must(t, err)

	python := filepath.Join(strings.TrimSpace(string(tools)), "python")
	cmd := exec.CommandContext(t.Context(), python, "-m", "pytest", "-q", "tests/servers")
	cmd.Dir, cmd.Stdout, cmd.Stderr = "../../clients/python", t.Output(), t.Output()
	cmd.Env = append(os.Environ(), "DLM_TEST_BACKEND="+startCluster(t).url)
	must(t, cmd.Run())
}
