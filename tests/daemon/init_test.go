package daemon_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/servers"
)

// secureCluster runs from the files of dlm cluster init.
type secureCluster struct {
	t     *testing.T
	dir   string
	url   string // the admin's
	nodes map[string]*node
}

// shell runs a line that a command has printed, in a directory of its own.
func shell(t *testing.T, line string) *process {
	env := []string{"PATH=" + filepath.Dir(dlmPath) + ":" + os.Getenv("PATH")}
	return spawn(t, env, "sh", "-c", `cd "$HOME" && exec `+line)
}

func printedCommands(output string) []string {
	return regexp.MustCompile(`(?m)^[^#].*$`).FindAllString(output, -1)
}

func nodeSpec(t *testing.T, name, host string) string {
	port := servers.PortRange(t, 2)
	return fmt.Sprintf("%s=%s:%d", name, host, port)
}

// initCluster returns the commands that dlm cluster init prints.
func initCluster(t *testing.T, args ...string) (*secureCluster, []string) {
	c := &secureCluster{t: t, dir: filepath.Join(t.TempDir(), "our locks & keys"), nodes: map[string]*node{}}
	args = append(args, "--node", nodeSpec(t, "n1", "127.0.0.1"), "--node", nodeSpec(t, "n2", "localhost"), "--node", nodeSpec(t, "n3", "127.0.0.1"))
	output := c.files("init", args...)
	c.noteURL(output)
	return c, printedCommands(output)
}

func (c *secureCluster) noteURL(output string) {
	c.url = regexp.MustCompile(`dlms://[^']*`).FindString(output) + "&timeout=30s"
}

// files runs a command that changes the cluster's directory.
func (c *secureCluster) files(command string, args ...string) string {
	c.t.Helper()
	return spawn(c.t, nil, dlmPath, append([]string{"cluster", command, c.dir}, args...)...).wait(0)
}

func (c *secureCluster) admin(args ...string) *process { return cli(c.t, c.url)(args...) }

func (c *secureCluster) start(name string, args ...string) {
	c.startFrom(name, filepath.Join(c.dir, name), nil, args...)
}

func (c *secureCluster) startFrom(name, dir string, env []string, args ...string) {
	c.t.Helper()
	p := spawn(c.t, env, dlmPath, append([]string{"serve", "--config", filepath.Join(dir, "dlm.yaml")}, args...)...)
	c.nodes[name] = &node{p, p.stderr.Await(c.t, `msg=serving addr=(\S+)`)}
}

func (c *secureCluster) startAll(args ...string) *secureCluster {
	for _, name := range []string{"n1", "n2", "n3"} {
		c.start(name, args...)
	}
	return c.ready()
}

func (c *secureCluster) ready() *secureCluster {
	for name := range c.nodes {
		servers.Until(c.t, name+" is ready", func() bool { return c.get(name, "/readyz") == "ok\n" })
	}
	return c
}

func readFile(t *testing.T, path ...string) string {
	data, err := os.ReadFile(filepath.Join(path...))
	must(t, err)
	return string(data)
}

func (c *secureCluster) get(name, path string) string {
	return getTLS(c.t, c.nodes[name].addr, path, readFile(c.t, c.dir, "ca.crt"), strings.TrimSpace(readFile(c.t, c.dir, "clients/admin.token")))
}

// getTLS returns the body or the error.
func getTLS(t *testing.T, addr, path, ca, token string) string {
	host, _, _ := net.SplitHostPort(addr)
	config := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: strings.Replace(host, "127.0.0.1", "localhost", 1)}
	config.RootCAs.AppendCertsFromPEM([]byte(ca))
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+addr+path, nil)
	must(t, err)
	req.Header.Set("Authorization", "Bearer "+token)
	res, err := (&http.Transport{TLSClientConfig: config, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return err.Error()
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	must(t, err)
	return string(body)
}

// reloaded runs a change, and waits until each node has loaded the files of the settings.
func (c *secureCluster) reloaded(change func(), settings ...string) {
	c.t.Helper()
	seen := map[string]int{}
	for name, n := range c.nodes {
		seen[name] = len(n.stderr.String())
	}
	change()
	for name, n := range c.nodes {
		for _, setting := range settings {
			servers.Until(c.t, name+" loads "+setting, func() bool {
				return strings.Contains(n.stderr.String()[seen[name]:], `msg="loaded changed files" setting=`+setting)
			})
		}
	}
}

func TestFiveCommandsToASecureCluster(t *testing.T) {
	t.Parallel()
	c, commands := initCluster(t)
	if len(commands) != 4 {
		t.Fatalf("init printed %q, want four commands", commands)
	}
	var nodes []*process
	for _, command := range commands[:3] {
		nodes = append(nodes, shell(t, command))
	}
	for _, n := range nodes {
		n.stderr.Await(t, "msg=serving .* tls=true authentication=true")
	}
	if out := shell(t, commands[3]).wait(0); out != "locked" {
		t.Errorf("the job printed %q", out)
	}
	withoutToken, _, _ := strings.Cut(c.url, "&token_file")
	cli(t, withoutToken+"&timeout=30s")("ls").wait(69, "send a bearer token")
}

// The copies lie elsewhere, and the originals are gone.
func TestNodeDirectoryCanBeCopied(t *testing.T) {
	t.Parallel()
	c, _ := initCluster(t)
	state, dirs := t.TempDir(), map[string]string{}
	for _, name := range []string{"n1", "n2", "n3"} {
		dirs[name] = filepath.Join(t.TempDir(), "etc")
		must(t, os.Rename(filepath.Join(c.dir, name), dirs[name]))
	}
	must(t, os.RemoveAll(filepath.Join(c.dir, "ca")))
	c.startFrom("n1", dirs["n1"], []string{"STATE_DIRECTORY=" + state})
	c.startFrom("n2", dirs["n2"], nil)
	c.startFrom("n3", dirs["n3"], nil)
	c.ready().admin("acquire", "--ttl=1h", "k").wait(0)
	readFile(t, state, "raft-n1/node.db")

	for _, name := range []string{"n2", "n3"} { // a majority moves with its data
		c.nodes[name].signal(syscall.SIGTERM).wait(0)
		must(t, os.Rename(dirs[name], dirs[name]+"-moved"))
	}
	for _, name := range []string{"n2", "n3"} {
		c.startFrom(name, dirs[name]+"-moved", []string{"STATE_DIRECTORY=" + t.TempDir()})
	}
	c.ready().admin("run", "--no-wait", "k", "--", "true").wait(75)
}

func TestClientsAndNodesAreAddedWhileTheClusterRuns(t *testing.T) {
	t.Parallel()
	c, _ := initCluster(t)
	c.startAll()
	var export string
	c.reloaded(func() { export = printedCommands(c.files("add-client", "billing", "--prefix=billing/"))[0] }, "clients-file")
	billing := func(args string) *process {
		return shell(t, "env "+strings.TrimPrefix(export, "export ")+"'&timeout=30s' dlm --connect-timeout=30s "+args)
	}
	billing("acquire --ttl=1h billing/1").wait(0)
	billing("run other -- true").wait(69, `must begin with "billing/"`)

	c.noteURL(c.files("add-node", nodeSpec(t, "n4", "127.0.0.1")))
	c.start("n4")
	c.ready().nodes["n1"].signal(syscall.SIGTERM).wait(0)
	c.noteURL(c.files("move-node", nodeSpec(t, "n1", "127.0.0.1")))
	c.start("n1")
	c.ready()
	shell(t, printedCommands(c.files("remove-node", "n2"))[0]).wait(0, "removed n2")
	c.nodes["n2"].signal(syscall.SIGTERM).wait(0)
	delete(c.nodes, "n2")
	c.ready().admin("ls").wait(0, "@billing")

	token := strings.TrimSpace(readFile(t, c.dir, "clients/billing.token"))
	c.reloaded(func() { c.files("remove-client", "billing") }, "clients-file")
	wantText(t, getTLS(t, c.nodes["n4"].addr, "/metrics", readFile(t, c.dir, "ca.crt"), token), "unknown bearer token")
}

// The nodes get each step one after the other. Then each restarts, so the job must
// connect anew to servers that its first CA file does not verify.
func TestCARotationKeepsLocks(t *testing.T) {
	t.Parallel()
	c, _ := initCluster(t)
	dirs := map[string]string{}
	for _, name := range []string{"n1", "n2", "n3"} {
		dirs[name] = t.TempDir()
		must(t, os.CopyFS(dirs[name], os.DirFS(filepath.Join(c.dir, name))))
		c.startFrom(name, dirs[name], nil, stableLeader)
	}
	oldCA, flag := readFile(t, c.dir, "ca.crt"), daemontest.File(t, "")
	job := c.ready().admin("run", "--ttl=30s", "k", "--", "sh", "-c", `echo started; while [ -e "$0" ]; do sleep 0.2; done`, flag)
	job.stdout.Await(t, "started")

	for _, step := range []string{"trust", "reissue", "drop"} {
		c.files("rotate-ca", step)
		for name, n := range c.nodes {
			seen := len(n.stderr.String())
			for _, file := range []string{"ca.crt", "peer.crt", "peer.key", "server.crt", "server.key"} {
				must(t, os.WriteFile(filepath.Join(dirs[name], file), []byte(readFile(t, c.dir, name, file)), 0o600))
			}
			n.signal(syscall.SIGHUP)
			servers.Until(t, "the reload", func() bool { return strings.Contains(n.stderr.String()[seen:], "reloaded") })
			c.ready().admin("doctor").wait(0, "3 of 3 voters are reachable") // over new connections
		}
	}
	for name, n := range c.nodes {
		wantText(t, getTLS(t, n.addr, "/readyz", oldCA, ""), "unknown authority")
		n.signal(syscall.SIGTERM).wait(0)
		c.startFrom(name, dirs[name], nil, stableLeader)
		c.ready()
	}
	servers.Until(t, "the job renews its lock", func() bool {
		return strings.Contains(c.get("n1", "/metrics")+c.get("n2", "/metrics")+c.get("n3", "/metrics"), `{op="extend",result="ok"}`)
	})
	must(t, os.Remove(flag))
	job.wait(0)
}
