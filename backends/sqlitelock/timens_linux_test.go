package sqlitelock_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/sqlitelock"
	"github.com/go-dlm/dlm/driver/drivertest"
)

// timeNamespaceFile names the lock file to the child of TestTimeNamespaces.
const timeNamespaceFile = "DLM_SQLITELOCK_TEST_TIMENS"

// Processes in different time namespaces, such as containers, share one file and
// agree on when a lease ends.
func TestTimeNamespaces(t *testing.T) {
	path, child := os.LookupEnv(timeNamespaceFile)
	if !child {
		path = filepath.Join(t.TempDir(), "locks.db")
	}
	m, err := sqlitelock.NewLockManager(path, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close(t.Context())
	if child {
		info, err := m.GetLock(t.Context(), "parent")
		if err != nil || len(info.Holders) != 1 || info.Holders[0].Remaining > time.Hour {
			t.Fatalf("the parent's lock: %+v, %v", info, err)
		}
		if _, err := m.TryLock(t.Context(), "child", time.Hour); err != nil {
			t.Fatal(err)
		}
		return
	}

	if out, err := inTimeNamespace(t, "0", "true").CombinedOutput(); err != nil {
		drivertest.Skip(t, "cannot create a time namespace: %v: %s", err, out)
	}
	lock, err := m.TryLock(t.Context(), "parent", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	for _, offset := range []string{"0", "86400", "-10"} {
		cmd := inTimeNamespace(t, offset, os.Args[0], "-test.run=^TestTimeNamespaces$")
		cmd.Env = append(os.Environ(), timeNamespaceFile+"="+path)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("offset %ss: %v: %s", offset, err, out)
		}
		if err := lock.Extend(t.Context(), time.Hour); err != nil {
			t.Fatalf("offset %ss: %v", offset, err)
		}
	}
}

func inTimeNamespace(t *testing.T, offset string, command ...string) *exec.Cmd {
	args := []string{"--time", "--boottime=" + offset, "--fork"}
	if os.Geteuid() != 0 {
		args = append(args, "--map-root-user")
	}
	return exec.CommandContext(t.Context(), "unshare", append(args, command...)...)
}
