package servers_test

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// fakeAptGet enables a service as Debian's packages do, and notes whether it may start.
const fakeAptGet = `case " $* " in *" install "*)
	cd "$DPKG_ROOT"
	usr/sbin/policy-rc.d && touch started
	touch installed
	ln -s /lib/new.service etc/systemd/system/multi-user.target.wants/
	ln -s ../init.d/new etc/rc2.d/S01new
	exit "${APT_STATUS:-0}"
esac`

func TestInstallPackages(t *testing.T) {
	t.Parallel()
	before := []string{"etc/rc2.d/S01old", "etc/systemd/system/multi-user.target.wants/old.service", "usr/sbin/policy-rc.d"}
	after := append([]string{"etc/rc2.d/K01new", "installed"}, before...)
	for name, tt := range map[string]struct {
		env   []string
		says  string
		fails bool
		files []string
	}{
		"no consent":     {nil, "needs your consent", true, before},
		"CI=false":       {[]string{"CI=false"}, "needs your consent", true, before},
		"sudo refuses":   {[]string{"CI=true", "SUDO=false"}, "needs root or sudo", true, before},
		"CI":             {[]string{"CI=true"}, "installing new", false, after},
		"consent":        {[]string{"DLM_TEST_INSTALL=true"}, "installing new", false, after},
		"apt-get breaks": {[]string{"CI=true", "APT_STATUS=100"}, "installing new", true, after},
	} {
		t.Run(name, func(t *testing.T) {
			root, bin := t.TempDir(), t.TempDir()
			for _, path := range before {
				link(t, "/bin/true", filepath.Join(root, path))
			}
			for program, text := range map[string]string{"apt-get": fakeAptGet, "id": "echo 1000", "sudo": `exec ${SUDO:-} "$@"`} {
				// A program that this process had just written could be busy in a parallel test's fork.
				if out, err := exec.Command("sh", "-c", `printf '#!/bin/sh\n%s\n' "$1" >"$0"; chmod +x "$0"`, filepath.Join(bin, program), text).CombinedOutput(); err != nil {
					t.Fatalf("%v: %s", err, out)
				}
			}
			cmd := exec.Command("../../scripts/install-packages.sh", "new")
			cmd.Env = append([]string{"PATH=" + bin + ":" + os.Getenv("PATH"), "DPKG_ROOT=" + root}, tt.env...)
			out, err := cmd.CombinedOutput()
			if (err != nil) != tt.fails || !strings.Contains(string(out), tt.says) {
				t.Errorf("%v: %s", err, out)
			}
			if got := filesIn(t, root); !slices.Equal(got, slices.Sorted(slices.Values(tt.files))) {
				t.Errorf("the machine has %q, want %q", got, tt.files)
			}
			if target, _ := os.Readlink(filepath.Join(root, "usr/sbin/policy-rc.d")); target != "/bin/true" {
				t.Error("the machine's policy was not restored")
			}
		})
	}
}

func link(t *testing.T, target, path string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(target, path); err != nil {
		t.Fatal(err)
	}
}

func filesIn(t *testing.T, root string) (paths []string) {
	t.Helper()
	err := fs.WalkDir(os.DirFS(root), ".", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			paths = append(paths, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

// A test that needs a server is skipped without it, and listed after the other output.
func TestSkipsAreListed(t *testing.T) {
	if os.Getenv("SKIP_IN_CHILD") != "" {
		t.Setenv("PATH", t.TempDir())
		servers.StartRedis(t, nil)
		return
	}
	t.Parallel()
	home := t.TempDir()
	cmd := exec.Command("../../scripts/temp-home.sh", os.Args[0], "-test.run=^TestSkipsAreListed$")
	cmd.Env = append(os.Environ(), "SKIP_IN_CHILD=1", "CI=", "DLM_TEST_REQUIRE=", "DLM_TEST_SKIPS=", "TMPDIR="+home)
	out, err := cmd.CombinedOutput()
	_, list, _ := strings.Cut(string(out), "Skipped tests")
	if err != nil || !strings.Contains(list, "1 servers: redis-server is not installed") {
		t.Errorf("%v: %s", err, out)
	}
	if left := filesIn(t, home); len(left) > 0 {
		t.Errorf("the temporary home has left %q", left)
	}
}
