package daemon

import (
	"cmp"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	_ "github.com/go-dlm/dlm/backends/sqlitelock"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
)

func touch(t *testing.T, path, content string) {
	daemontest.Must(t, os.MkdirAll(filepath.Dir(path), 0o700))
	daemontest.Must(t, os.WriteFile(path, []byte(content), 0o600))
}

// startIn loads a command line of the form "DIRECTORY NAME=VALUE... --flag...", in
// which @ stands for root. If that succeeds, it leaves the files of a start behind.
func startIn(t *testing.T, root, line string) (data string, err error) {
	words := strings.Fields(strings.ReplaceAll(line, "@", root))
	daemontest.Must(t, os.MkdirAll(words[0], 0o700))
	t.Chdir(words[0])
	c, env := NewConfig(), map[string]string{"HOME": root + "/home", "ACCOUNT_HOME": root + "/home"}
	daemontest.Must(t, c.Flags.Parse(words[1:]))
	for _, assignment := range c.Flags.Args() {
		name, value, _ := strings.Cut(assignment, "=")
		env[name] = value
	}
	if err := c.Load(func(name string) (string, bool) { return env[name], env[name] != "" }); err != nil {
		return "", err
	}
	d := daemon{Config: c}
	d.api.Logger = slog.New(slog.DiscardHandler)
	if d.noteLocation(); c.store != nil {
		touch(t, c.store.File, "")
		return c.store.File, nil
	}
	touch(t, filepath.Join(c.raft.Dir, "node.db"), "")
	return c.raft.Dir, nil
}

func TestRestartFindsItsDataOrRefuses(t *testing.T) {
	const (
		defaultDir = "@/home/.local/state/dlm/raft"
		anchored   = "--config=@/etc/relative.yaml --config-relative-paths"
		sudo       = "@/a HOME=@/root SUDO_USER=u SUDO_HOME=@/home"
	)
	for _, c := range []struct {
		old, first string // a directory that an older version has left, or an earlier start
		restart    string
		want       string // the directory, or part of the error
	}{
		{first: "@/a --data-dir=~/dlm", restart: "@/b --data-dir=~/dlm", want: "@/home/dlm"},
		{first: "@/a --data-dir=$HOME/dlm", restart: "@/b DLM_SERVE_DATA_DIR=${HOME}/dlm", want: "@/home/dlm"},
		{first: "@/a --config=~/tilde.yaml", restart: "@/b DLM_SERVE_CONFIG=$HOME/tilde.yaml", want: "@/home/dlm"},
		{first: "@/a --data-dir=d", restart: "@/a --data-dir=d", want: "@/a/d"},
		{first: "@/a --data-dir=d", restart: "@/b --data-dir=@/b/d", want: "@/b/d"},
		{first: "@/a --data-dir=d", restart: "@/b --data-dir=d --listen=127.0.0.1:1", want: "@/b/d"},
		{first: "@/a --data-dir=d", restart: "@/b --data-dir=d --listen=127.0.0.2:7420", want: "@/b/d"},
		{first: "@/a --data-dir=d --listen=127.0.0.1:0", restart: "@/b --data-dir=d --listen=127.0.0.1:0 --peer-listen=127.0.0.1:1", want: "@/b/d"},
		{first: "@/a --data-dir=d", restart: "@/a --data-dir=other", want: "@/a/other"},
		{first: "@/a " + anchored, restart: "@/b STATE_DIRECTORY=@/state " + anchored, want: "@/etc/d"},
		{first: "@/a", restart: "@/b", want: defaultDir},
		{old: "@/a/$N/d", restart: "@/b N=1 --data-dir=@/a/$N/d", want: "@/a/$N/d"},

		{restart: "@/a HOME= --data-dir=~/dlm", want: "HOME is not set"},
		{restart: "@/a --data-dir=@/$N/dlm", want: `"N" is not set`},
		{old: "@/a/~/dlm", restart: "@/a --data-dir=~/dlm", want: "kept its data in @/a/~/dlm;"},
		{old: "@/a/~/dlm", first: "@/b --data-dir=~/dlm", restart: "@/a --data-dir=~/dlm", want: "kept its data in @/a/~/dlm;"},
		{old: "@/a/~/dlm", restart: "@/a HOME= --data-dir=~/dlm", want: "kept its data in @/a/~/dlm;"},
		{old: "@/a/$HOME/dlm", restart: "@/a --data-dir=$HOME/dlm", want: "kept its data in @/a/$HOME/dlm;"},
		{old: "@/home/~/dlm", restart: "@/b --data-dir=~/dlm", want: "earlier data in @/home/~/dlm,"},
		{old: "@/etc/d", restart: "@/b --config=@/etc/relative.yaml", want: "earlier data in @/etc/d,"},
		{first: "@/a --data-dir=d", restart: "@/b --data-dir=d", want: "earlier data in @/a/d,"},
		{first: "@/a --data-dir=d", restart: "@/b --data-dir=./d/ --listen=localhost:7420", want: "earlier data in @/a/d,"},
		{first: "@/a --data-dir=d --listen=127.0.0.1:0", restart: "@/b --data-dir=d --listen=127.0.0.1:0", want: "earlier data in @/a/d,"},
		{old: "@/lib/raft", restart: "@/a --data-dir=@/lib", want: "earlier data in @/lib/raft,"},
		{old: "@/lib/raft", restart: "@/a --data-dir=@/lib/raft/log", want: "earlier data in @/lib/raft,"},
		{old: "@/b/d", first: "@/a --data-dir=d", restart: "@/b --data-dir=d", want: "earlier data in @/a/d,"},
		{first: "@/a N=1 --data-dir=@/$N", restart: "@/a N=2 --data-dir=@/$N", want: "earlier data in @/1,"},
		{first: "@/a XDG_STATE_HOME=@/xdg", restart: "@/a", want: "earlier data in @/xdg/dlm/raft,"},
		{first: "@/a STATE_DIRECTORY=@/state", restart: "@/a", want: "earlier data in @/state/raft,"},
		{first: "@/a STATE_DIRECTORY=@/state " + anchored, restart: "@/a " + anchored, want: "earlier data in @/state/d,"},
		{old: defaultDir, restart: "@/a XDG_STATE_HOME=@/xdg", want: "earlier data in " + defaultDir},
		{old: defaultDir, restart: "@/a STATE_DIRECTORY=@/state", want: "earlier data in " + defaultDir},
		{first: "@/a HOME=@/other", restart: "@/a", want: "earlier data in @/other/.local/state/dlm/raft,"},
		{first: "@/a HOME= XDG_STATE_HOME=@/xdg", restart: "@/a", want: "earlier data in @/xdg/dlm/raft,"},
		{first: "@/a XDG_STATE_HOME=@/xdg", restart: "@/a HOME=@/other", want: "earlier data in @/xdg/dlm/raft,"},
		{old: defaultDir, restart: "@/a HOME=@/other", want: "earlier data in " + defaultDir},
		{old: defaultDir, restart: "@/a HOME= STATE_DIRECTORY=@/state", want: "earlier data in " + defaultDir},
		{old: defaultDir, restart: sudo, want: "earlier data in " + defaultDir},
		{old: "@/home/dlm", restart: sudo + " --data-dir=~/dlm", want: "earlier data in @/home/dlm,"},
		{first: "@/b --data-dir=d", restart: sudo + " --data-dir=d", want: "earlier data in @/b/d,"},

		{first: "@/a --store=~/l.db", restart: "@/b --store=sqlite://~/l.db", want: "@/home/l.db"},
		{first: "@/a --store=./l.db", restart: "@/b --store=./l.db", want: "earlier data in @/a/l.db,"},
		{first: "@/a --store=sqlite://", restart: "@/a XDG_STATE_HOME=@/xdg --store=sqlite://", want: "earlier data in @/home/.local/state/dlm/locks.db,"},
	} {
		root := t.TempDir()
		touch(t, root+"/home/tilde.yaml", "data-dir: ~/dlm")
		touch(t, root+"/etc/relative.yaml", "data-dir: d")
		if c.old != "" {
			touch(t, strings.ReplaceAll(c.old, "@", root)+"/node.db", "")
		}
		if c.first != "" {
			_, err := startIn(t, root, c.first)
			daemontest.Must(t, err)
		}
		data, err := startIn(t, root, c.restart)
		got := strings.ReplaceAll(cmp.Or(data, fmt.Sprint(err)), root, "@")
		if refused := !strings.HasPrefix(c.want, "@"); refused != (err != nil) || !strings.Contains(got, c.want) || !refused && got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestEveryPathSettingIsExpanded(t *testing.T) {
	for _, name := range []string{"config", "restore", "peer-cert", "peer-key", "peer-ca", "tls-cert", "tls-key", "tls-client-ca", "clients-file", "audit-log"} {
		c, _ := load(t, nil, "--"+name+"=~/missing")
		if got := c.Flags.Lookup(name).Value.String(); got != "/home/user/missing" {
			t.Errorf("%s is %q", name, got)
		}
	}
}

func TestDays(t *testing.T) {
	clients := daemontest.File(t, daemontest.Client("a", "min-ttl: 1d", "max-ttl: 1.5d"))
	c, err := load(t, map[string]string{"DLM_SERVE_MAX_WAIT": "1d"},
		"--drain-timeout=1d1h", "--config", daemontest.File(t, "max-ttl: 2d"), "--clients-file", clients)
	if err != nil || c.limits.MaxWait != 24*time.Hour || c.drainLimit != 25*time.Hour || c.raft.MaxTTL != 48*time.Hour {
		t.Errorf("got %q, %v", c.Summary(), err)
	}
}
