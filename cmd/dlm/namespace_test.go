//go:build linux

package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/driver/drivertest"
)

func TestPastedURLsSelectTheSameFile(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	path := strings.TrimPrefix(store, "sqlite://")
	acquire(t, manager(t, store), "k", nil)
	for _, url := range []string{store + " ", store + "\r", `"` + store + `"`, "sqlite:" + path, path} {
		if len(get(t, url, "k").Holders) != 1 {
			t.Errorf("%q selects other locks", url)
		}
		if _, _, msg := call(t.Context(), nil, "ls", "--backend", url); isMessage(msg, "write %20") != (url == store+" ") {
			t.Errorf("%q: messages %q", url, msg)
		}
	}
	if err := os.WriteFile(path+".url", []byte(store+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, out, msg := call(t.Context(), map[string]string{"DLM_BACKEND_FILE": path + ".url"}, "ls"); !strings.Contains(out, "tester/") {
		t.Errorf("DLM_BACKEND_FILE: %s%s", out, msg)
	}
}

func TestFallbackToDefaultFileWarns(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	file := home + "/.local/state/dlm/locks.db"
	for _, c := range []struct {
		env, want string
		args      []string
	}{
		{"X=", "", []string{"run", "k", binary(), "ls"}},
		{"X=", "warning: --backend is empty", []string{"run", "-q", "--backend", "", "k", "true"}},
		{"DLM_BACKEND=", "warning: DLM_BACKEND is empty", []string{"ls"}},
		{"X=", "warning: the enclosing dlm run uses", []string{"--backend", newStore(t), "run", "k", binary(), "ls"}},
	} {
		p := prepare(t, "", c.args...)
		p.Env = environ("HOME="+home, c.env)
		p.start().expect(0)
		if msg := p.stderr.String(); !isMessage(msg, c.want) || strings.Contains(msg, file) != (c.want != "") {
			t.Errorf("%q: got %q, want %q", c.args, msg, c.want)
		}
	}
	code, out, _ := call(t.Context(), map[string]string{"HOME": home}, "doctor", "--strict")
	if code != 0 || !strings.Contains(out, file+"  these locks are per Unix user") {
		t.Errorf("doctor: exit code %d: %s", code, out)
	}
}

func TestRootLeavesJournalToOwner(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		drivertest.Skip(t, "needs root to give a file to another user")
	}
	path := filepath.Join(t.TempDir(), "locks.db")
	ok(t, path, "ls")
	if err := os.Chown(path, 60001, 60001); err != nil {
		t.Fatal(err)
	}
	_, out, _ := call(t.Context(), map[string]string{"DLM_BACKEND": path, "DLM_JOURNAL": ""}, "doctor", "--connect-timeout=1m")
	var stat syscall.Stat_t
	if err := syscall.Stat(path+journalSuffix, &stat); err != nil || stat.Uid != 60001 {
		t.Errorf("the journal belongs to %d, %v: %s", stat.Uid, err, out)
	}
}

func TestRootWithUsersHome(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		drivertest.Skip(t, "needs root to run as other users")
	}
	for name, tt := range map[string]struct{ store, state string }{
		"default":        {},
		"XDG_STATE_HOME": {state: "/state"},
		"path in home":   {store: "sqlite://~/var/locks/locks.db"},
		"group":          {store: "sqlite://~/var/locks/locks.db?group=60001"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			home := t.TempDir()
			if err := errors.Join(os.Chmod(filepath.Dir(home), 0o755), os.Chown(home, 60001, 60001), os.Chmod(filepath.Dir(binary()), 0o755)); err != nil {
				t.Fatal(err)
			}
			as := func(uid uint32, args ...string) *process {
				p := prepare(t, "", args...)
				p.Dir, p.Env = home, environ("HOME="+home, "DLM_JOURNAL=")
				if tt.store != "" {
					p.Env = append(p.Env, "DLM_BACKEND="+tt.store)
				}
				if tt.state != "" {
					p.Env = append(p.Env, "XDG_STATE_HOME="+home+tt.state)
				}
				p.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
				return p.start()
			}
			root := as(0, "run", "k", "sh", "-c", "echo ready >&2; exec sleep 1000")
			root.says("ready")
			as(60001, "run", "-n", "k", "true").expect(75)
			root.signal(syscall.SIGTERM)
			root.expect(143)
			user := as(60001, "run", "k", "mkdir", "-p", ".local/share")
			if user.expect(0); user.stderr.String() != "" {
				t.Errorf("the user's run says: %s", &user.stderr)
			}
			reader := as(60001, "history", "k")
			if reader.expect(0); strings.Count(reader.stdout.String(), "released") != 2 {
				t.Errorf("the user's history lacks a run:\n%s%s", &reader.stdout, &reader.stderr)
			}
		})
	}
}

func TestGroupSharesFile(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		drivertest.Skip(t, "needs root to run as other users")
	}
	dir := t.TempDir()
	if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chown(dir, 60001, 60001), os.Chmod(dir, 0o755), os.Chmod(filepath.Dir(binary()), 0o755)); err != nil {
		t.Fatal(err)
	}
	path := dir + "/shared/locks.db"
	as := func(uid, group uint32, args ...string) *process {
		p := prepare(t, "sqlite://"+path+"?group=60000", args...)
		p.Dir, p.Env = dir, append(p.Env, "DLM_JOURNAL=")
		p.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid, Groups: []uint32{group}}}
		return p.start()
	}
	holder := as(60001, 60000, "run", "k", "sh", "-c", "echo ready >&2; exec sleep 1000")
	holder.says("ready")
	as(0, 0, "run", "-n", "k", "true").expect(75)
	as(60003, 60003, "ls").expect(69)
	member := as(60002, 60000, "run", "k", "true")
	member.says("waiting for")
	holder.signal(syscall.SIGTERM)
	holder.expect(143)
	member.expect(0)
	reader := as(60002, 60000, "history", "k")
	if reader.expect(0); strings.Count(reader.stdout.String(), "released") != 2 {
		t.Errorf("the members do not share the journal:\n%s%s%s", &reader.stdout, &holder.stderr, &member.stderr)
	}

	ok(t, path+"-private", "ls")
	for url, want := range map[string]string{
		path:                          "add ?group=NAME",
		path + "?group=60003":         "install -d -g 60003 -m 2770",
		path + "?group=no-such-group": "unknown group",
		path + "-private?group=60000": "chmod 660",
	} {
		if code, _, msg := call(t.Context(), nil, "ls", "--backend", "sqlite://"+url); code != 69 || !isMessage(msg, want) {
			t.Errorf("%s: exit code %d: %s", url, code, msg)
		}
	}
}
