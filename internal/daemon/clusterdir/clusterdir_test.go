package clusterdir

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/certs/certstest"
	"github.com/go-dlm/dlm/internal/daemon"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
)

type fixture struct {
	Dir
	t *testing.T
}

func newFixture(t *testing.T) fixture {
	f := fixture{Dir(filepath.Join(t.TempDir(), "new", "locks")), t}
	f.must(f.Init([]string{"n1=a.test", "n2=b.test", "n3=c.test"}, nil, Lifetimes{}))
	return f
}

func (f fixture) must(result Result, err error) Result {
	f.t.Helper()
	daemontest.Must(f.t, err)
	return result
}

// files returns the contents of all files, and "" for each directory.
func (f fixture) files() map[string]string {
	files := map[string]string{}
	daemontest.Must(f.t, fs.WalkDir(os.DirFS(f.path()), ".", func(name string, _ fs.DirEntry, err error) error {
		data, _ := os.ReadFile(f.path(name))
		files[name] = string(data)
		return err
	}))
	return files
}

func (f fixture) write(name, content string) {
	daemontest.Must(f.t, os.WriteFile(f.path(name), []byte(content), 0o600))
}

// load validates a node's files as dlm serve does, and returns its settings.
func (f fixture) load(node string) string {
	f.t.Helper()
	c := daemon.NewConfig()
	daemontest.Must(f.t, c.Flags.Parse([]string{"--config", f.ConfigFile(node)}))
	daemontest.Must(f.t, c.Load(func(string) (string, bool) { return "", false }))
	return strings.Join(c.Summary(), "\n") + "\n"
}

func TestHostsAndPorts(t *testing.T) {
	t.Parallel()
	for nodes, want := range map[string]string{
		"a=A.Test. b=192.0.2.1:8000 c=2001:db8::1":  "a.test:7420,a.test:7421 192.0.2.1:8000,192.0.2.1:8001 [2001:db8::1]:7420,[2001:db8::1]:7421",
		"a=127.0.0.1 b=localhost c=[::1]":           "127.0.0.1:7420,127.0.0.1:7421 localhost:7422,localhost:7423 [::1]:7424,[::1]:7425",
		"1=[::1]:1 null=[::1]:2 c=[::1]:9:3":        "[::1]:1,[::1]:4 [::1]:2,[::1]:5 [::1]:9,[::1]:3",
		"a=host b=host:7420 c=[::ffff:192.0.2.1]:5": "host:7421,host:7422 host:7420,host:7423 192.0.2.1:5,192.0.2.1:6",
	} {
		f := fixture{Dir(t.TempDir()), t}
		var got []string
		for _, n := range f.must(f.Init(strings.Fields(nodes), []string{"LB.test"}, Lifetimes{})).Nodes {
			got = append(got, n.Addr()+","+n.peerAddr())
			daemontest.WantText(t, f.load(n.Name), "name: "+n.Name+"\n", "peer-advertise: "+n.peerAddr())
			server, err := certs.ParseBundle([]byte(f.files()[n.Name+"/server.crt"]))
			daemontest.Must(t, errors.Join(err, server[0].VerifyHostname(n.Host), server[0].VerifyHostname("lb.test")))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %s, want %s", nodes, got, want)
		}
	}
}

func TestInvalidNodesWriteNothing(t *testing.T) {
	t.Parallel()
	for nodes, want := range map[string]string{
		"": "needs a node", "host": "NAME=HOST", "a=https://h": "NAME=HOST", "a=h:1:2:3": "NAME=HOST", "a=": "not a host name",
		"a=h:0": "between 1 and 65535", "a=h:65536": "between 1 and 65535", "a=h:65535": "no port is free", "a=h:1:1": "used twice",
		"a=localhost:1 b=127.0.0.1:1": "used twice", "a=0.0.0.0": "can dial", "a=fe80::1%eth0": "can dial", "a=10.0.0.256": "not a host name",
		"a=*.test": "not a host name", "a=dlm-peer": "reserved", "CA=h": "reserved", "../a=h": "the name must", "=h": "the name must",
		"a=h A=i": "another node", "a=h b=localhost": "cannot reach a loopback",
	} {
		d := Dir(filepath.Join(t.TempDir(), "locks"))
		_, err := d.Init(strings.Fields(nodes), nil, Lifetimes{})
		if daemontest.WantError(t, err, ErrInvalid, want); exists(string(d)) {
			t.Errorf("%s: the directory was created", nodes)
		}
	}
}

// The umask is global, so this test is not parallel.
func TestSecretsArePrivate(t *testing.T) {
	for _, umask := range []int{0, 0o077} {
		previous := syscall.Umask(umask)
		t.Cleanup(func() { syscall.Umask(previous) })
		f := newFixture(t)
		daemontest.Must(t, errors.Join(os.Chmod(f.path("n1/peer.key"), 0o644), os.Chmod(f.path("n2/peer.key"), 0o640)))
		f.must(f.Renew(nil, Lifetimes{}))
		holders := map[string]string{}
		for name, content := range f.files() {
			info, err := os.Stat(f.path(name))
			daemontest.Must(t, err)
			want := fs.FileMode(0o644)
			switch {
			case info.IsDir():
				want = 0o700
			case name == "n2/peer.key": // its group keeps its access
				want = 0o640
			case strings.Contains(content, "PRIVATE KEY"), strings.HasSuffix(name, ".token"):
				if want = 0o600; holders[content] != "" {
					t.Errorf("%s and %s have the same secret", name, holders[content])
				}
				holders[content] = name
			}
			if info.Mode().Perm() != want {
				t.Errorf("umask %o: %s has the mode %v, want %v", umask, name, info.Mode(), want)
			}
		}
	}
}

func TestRefusedOperationChangesNothing(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.write("clients/stray.token", "in use elsewhere")
	refused := func(want string, operation func() (Result, error)) {
		t.Helper()
		before := f.files()
		_, err := operation()
		if daemontest.WantError(t, err, ErrInvalid, want); !maps.Equal(before, f.files()) {
			t.Errorf("%s: the files changed", want)
		}
	}
	addClient := func(c Client) func() (Result, error) { return func() (Result, error) { return f.AddClient(c) } }
	refused("already exists", func() (Result, error) { return f.Init([]string{"other=h"}, nil, Lifetimes{}) })
	refused("already has the client", addClient(Client{Name: Admin}))
	refused("stray.token already exists", addClient(Client{Name: "stray"}))
	refused("the name must", addClient(Client{Name: "../x"}))
	refused("not a wildcard", addClient(Client{Name: "x", Prefixes: []string{"x/*"}}))
	refused("not empty", addClient(Client{Name: "x", Prefixes: []string{""}}))
	refused("unknown permission", addClient(Client{Name: "x", Permissions: []string{"write"}}))
	refused("no node has the client", func() (Result, error) { return f.RemoveClient("x") })
	refused("no clients", func() (Result, error) { return f.RemoveClient(Admin) })
	refused("another node", func() (Result, error) { return f.AddNode("n1=h", Lifetimes{}) })
	refused("used twice", func() (Result, error) { return f.MoveNodes([]string{"n1=b.test:7420"}, Lifetimes{}) })
	refused("no node", func() (Result, error) { return f.Renew([]string{"n9"}, Lifetimes{}) })
	refused("is trust, not drop", func() (Result, error) { return f.RotateCA(Drop, Lifetimes{}) })
	refused("has no cluster.json", func() (Result, error) { return Dir(f.path("n1")).Renew(nil, Lifetimes{}) })
	f.write("n3/clients.yaml", "broken: [")
	refused("n3/clients.yaml", addClient(Client{Name: "x"}))
	daemontest.Must(t, os.RemoveAll(f.path("n3")))
	refused("copy it back", func() (Result, error) { return f.RotateCA(Trust, Lifetimes{}) })
}

func TestCommitIsAllOrNothing(t *testing.T) {
	t.Parallel()
	changes := []change{{name: "n1/peer.key", data: []byte("1")}, {name: "n4/new", data: []byte("2")}, {name: "ca.crt"}, {name: "n2/ca.crt", data: []byte("3")}}
	for failAt := range 3 {
		f := newFixture(t)
		before := f.files()
		renameUntil := func(fail func() error) func(from, to string) error {
			left := failAt
			return func(from, to string) error {
				if left--; left < 0 {
					return fail()
				}
				return os.Rename(from, to)
			}
		}
		_, err := f.commit(changes, renameUntil(func() error { return syscall.EIO }))
		if !errors.Is(err, syscall.EIO) || !maps.Equal(before, f.files()) {
			t.Errorf("a failure of rename %d: %v, with the files %q", failAt, err, slices.Sorted(maps.Keys(f.files())))
		}

		func() {
			defer func() { _ = recover() }()
			_, _ = f.commit(changes, renameUntil(func() error { panic("crash") }))
		}()
		warnings := f.must(f.AddClient(Client{Name: "x"})).Warnings
		if got := f.files(); got["n1/peer.key"]+got["n4/new"]+got["ca.crt"]+got["n2/ca.crt"]+got[journalFile] != "123" || len(warnings) != 1 {
			t.Errorf("a crash at rename %d was not finished: %q", failAt, warnings)
		}
	}
}

func TestRenewalKeepsWhatItReplaces(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	for range 2 {
		before := f.files()
		result := f.must(f.Renew([]string{"n2"}, Lifetimes{}))
		backup, after := fixture{Dir(result.Backup), t}.files(), f.files()
		for name, content := range before {
			if changed := after[name] != content; changed != slices.Contains(result.Changed, name) || changed && backup[name] != content {
				t.Errorf("%s: changed %v, backup %q", name, changed, backup[name])
			}
		}
		if f.load("n2"); len(result.Changed) != 4 {
			t.Errorf("changed %q", result.Changed)
		}
	}
}

func TestExpiredCAIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		own := "# ours\n" + certstest.NewCA(t, "own").PEM()
		f.write("n1/ca.crt", f.files()["n1/ca.crt"]+own)
		time.Sleep(DefaultCALifetime - time.Hour)
		daemontest.WantText(t, fmt.Sprint(f.must(f.Renew(nil, Lifetimes{})).Warnings), "end with their CA")
		time.Sleep(2 * time.Hour)
		_, err := f.Renew(nil, Lifetimes{})
		daemontest.WantError(t, err, ErrInvalid, "expired at", "rotate-ca")
		for _, step := range []Step{Trust, Reissue, Drop, Trust, Reissue, Drop} {
			f.must(f.RotateCA(step, Lifetimes{}))
		}
		f.load("n1")
		if files := f.files(); files["ca.crt"] != files["ca/current.crt"] || files["n1/ca.crt"] != own+files["ca.crt"] {
			t.Errorf("the CAs are:\n%s\n%s", files["ca.crt"], files["n1/ca.crt"])
		}
	})
}

func TestNodeChangesKeepEdits(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	const edit = "\n# Our longest job.\nmax-ttl:   5m  # really\n"
	f.write("n1/dlm.yaml", f.files()["n1/dlm.yaml"]+edit)
	f.must(f.AddNode("n4=a.test", Lifetimes{}))
	f.must(f.MoveNodes([]string{"n2=c.test", "n3=b.test", "n1=d.test:80"}, Lifetimes{}))
	f.must(f.RemoveNode("n2"))
	const peers = "peers: [d.test:81,b.test:7421,a.test:7423]"
	daemontest.WantText(t, f.load("n1"), peers, "listen: :80\n", "n1/raft\n")
	daemontest.WantText(t, f.load("n4"), peers, "name: n4", "listen: :7422", "max-ttl: 5m")
	daemontest.WantText(t, f.files()["n1/dlm.yaml"], edit)
	server, err := certs.ParseBundle([]byte(f.files()["n3/server.crt"]))
	if daemontest.Must(t, errors.Join(err, server[0].VerifyHostname("b.test"))); exists(f.path("n2/peer.key")) {
		t.Error("the removed node still has its key")
	}
}

func TestClientChangesKeepEdits(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	const block = "# Ask Kim first.\nops:   # on call\n    certificate-names: &names\n      - 'ops'\n\n    rate: 5\n# old: {}\n"
	utf16 := "\xff\xfe" + strings.Join(strings.Split(block, ""), "\x00") + "\x00"
	for text, sameLayout := range map[string]bool{
		block: true, "\ufeff" + strings.ReplaceAll(block, "\n", "\r\n"): true, "---\n" + block + "...\n": true, block + "---\n": true,
		indent(block, "  "): true, strings.TrimSpace(block): false, utf16: false,
		"# Ask Kim first.\n\n" + `{"ops": {"certificate-names": ["ops"]}}`: false,
	} {
		f.write("n2/clients.yaml", text)
		f.must(f.AddClient(Client{Name: "123", Prefixes: []string{`a: "b", #c/`, "é\t/"}, Permissions: []string{"force"}}))
		req := &http.Request{Header: http.Header{"Authorization": {"Bearer " + f.files()["clients/123.token"]}}}
		client, err := daemontest.Auth(t, f.path("n2/clients.yaml")).Authenticate(req)
		daemontest.Must(t, err)
		daemontest.Must(t, errors.Join(client.Authorize(access.Force, `a: "b", #c/1`), client.Authorize(access.Force, "é\t/")))
		if client.Authorize(access.Force, "a") == nil || client.Require(access.Acquire) == nil {
			t.Errorf("%q: the client may do too much", text)
		}
		f.must(f.RemoveClient("123"))
		if got := f.files()["n2/clients.yaml"]; sameLayout && got != text || !strings.Contains(got, "# Ask Kim first.") {
			t.Errorf("%q became %q", text, got)
		}
	}
}

func TestConcurrentClientsOnASharedFile(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	daemontest.Must(t, errors.Join(os.Remove(f.path("n2/clients.yaml")), os.Symlink("../n1/clients.yaml", f.path("n2/clients.yaml"))))
	var commands sync.WaitGroup
	for i := range 4 {
		commands.Go(func() {
			if _, err := f.AddClient(Client{Name: fmt.Sprint("c", i)}); err != nil {
				t.Error(err)
			}
		})
	}
	commands.Wait()
	_, err := os.Readlink(f.path("n2/clients.yaml"))
	daemontest.Must(t, err)
	daemontest.WantText(t, f.files()["n2/clients.yaml"], "c0:", "c1:", "c2:", "c3:")
}
