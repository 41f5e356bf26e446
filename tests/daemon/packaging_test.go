package daemon_test

import (
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/servers"
)

func packaged(t *testing.T, name string) string {
	data, err := os.ReadFile(filepath.Join("../../packaging", name))
	must(t, err)
	return string(data)
}

// directive returns the rest of the first line that begins with prefix.
func directive(t *testing.T, text, prefix string) string {
	match := regexp.MustCompile(`(?m)^` + prefix + `(.*)$`).FindStringSubmatch(text)
	if match == nil {
		t.Fatalf("no line begins with %q", prefix)
	}
	return match[1]
}

func TestDockerfileDefaultCommand(t *testing.T) {
	t.Parallel()
	file := packaged(t, "Dockerfile")
	var entrypoint, command []string
	must(t, json.Unmarshal([]byte(directive(t, file, "ENTRYPOINT ")), &entrypoint))
	must(t, json.Unmarshal([]byte(directive(t, file, "CMD ")), &command))
	port, volume := strings.TrimPrefix(freeAddr(t), "127.0.0.1"), t.TempDir()
	image := strings.NewReplacer(":7420", port, directive(t, file, "VOLUME "), volume).Replace(directive(t, file, "ENV "))
	run := func(env []string, args ...string) *process {
		return spawn(t, append(strings.Fields(image), env...), filepath.Join(filepath.Dir(dlmPath), entrypoint[0]), append(entrypoint[1:], args...)...)
	}

	p := run(nil, command...)
	if addr := p.stderr.Await(t, `msg=serving addr=(\S+)`); addr != "127.0.0.1"+port {
		t.Fatalf("without credentials it listens on %s", addr)
	}
	client := cli(t, "dlm://127.0.0.1"+port+"?timeout=30s")
	(&node{p, "127.0.0.1" + port}).ready()
	endPause(client) // the image cannot tell a new volume from the successor of a lost one
	p.signal(syscall.SIGTERM).wait(0, "listening only on loopback", "dir="+volume+"/raft")

	check := append(command, "--check")
	run([]string{"DLM_SERVE_INSECURE_LISTEN=true"}, check...).wait(0, "listen: "+port)
	run(nil, append(check, "--store", "sqlite://"+volume+"/locks.db")...).wait(0)
	run([]string{"DLM_SERVE_CLIENTS_FILE=" + daemontest.File(t, daemontest.Client("a"))}, check...).wait(78, "beyond loopback")
}

// container is a printed `docker run` command, with directories in the place of its volumes.
type container struct {
	env, args []string
	addr      string
	volumes   map[string]string // directories, by the volume's name
}

// containerOf parses the `docker run` command in a page or a comment.
func containerOf(t *testing.T, text string) *container {
	text = regexp.MustCompile(`\\\n#?`).ReplaceAllString(text, "")
	options, args, _ := strings.Cut(directive(t, text, `[# ]*docker run `), " dlm serve ")
	c := &container{addr: freeAddr(t), volumes: make(map[string]string)}
	image := packaged(t, "Dockerfile")
	env := []string{directive(t, image, "ENV ")}
	for _, match := range regexp.MustCompile(`-e (\S+)`).FindAllStringSubmatch(options, -1) {
		env = append(env, match[1])
	}
	places := []string{":7420", c.addr}
	for _, match := range regexp.MustCompile(`-v (\S+):(\S+)`).FindAllStringSubmatch(options, -1) {
		name, path := match[1], match[2]
		wantText(t, directive(t, image, "RUN adduser "), " "+path) // a new volume gets the owner of the image's directory
		c.volumes[name] = t.TempDir()
		places = append(places, path, c.volumes[name])
	}
	c.env = strings.Fields(strings.NewReplacer(places...).Replace(strings.Join(env, " ")))
	c.args = strings.Fields("serve " + args + " " + servers.DLMSlowCommits)
	return c
}

// run starts a new container, which keeps nothing of an earlier one but the volumes.
func (c *container) run(t *testing.T) *node {
	p := spawn(t, c.env, dlmPath, c.args...)
	p.stderr.Await(t, "msg=serving")
	return (&node{p, c.addr}).ready()
}

func TestDockerRecipeGrantsUntilItLosesItsData(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"packaging/Dockerfile", "docs/daemon.md"} {
		t.Run(file, func(t *testing.T) {
			t.Parallel()
			c := containerOf(t, readFile(t, "../..", file))
			client := cli(t, "dlm://"+strings.Replace(c.addr, "127.0.0.1", "localhost", 1)+"?timeout=30s")
			n := c.run(t)
			client("acquire", "--ttl=10m", "held").wait(0)
			n.signal(syscall.SIGKILL).wait(-1)

			n = c.run(t)
			client("run", "--no-wait", "held", "--", "true").wait(75)
			client("run", "--no-wait", "free", "--", "true").wait(0)
			n.signal(syscall.SIGKILL).wait(-1)

			must(t, os.RemoveAll(c.volumes["dlm"]))
			must(t, os.Mkdir(c.volumes["dlm"], 0o700))
			c.run(t)
			endPause(client)
		})
	}
}

func TestKubernetesServices(t *testing.T) {
	type manifest struct {
		Kind     string
		Metadata struct{ Name string }
		Spec     struct {
			ClusterIP   string `yaml:"clusterIP"`
			NotReady    bool   `yaml:"publishNotReadyAddresses"`
			ServiceName string `yaml:"serviceName"`
			Selector    yaml.Node
			Ports       []struct{ Port int }
			Template    struct {
				Metadata struct{ Labels map[string]string }
			}
		}
	}
	objects := make(map[string]manifest)
	for decoder := yaml.NewDecoder(strings.NewReader(packaged(t, "statefulset.yaml"))); ; {
		var m manifest
		err := decoder.Decode(&m)
		if errors.Is(err, io.EOF) {
			break
		}
		must(t, err)
		objects[m.Kind+"/"+m.Metadata.Name] = m
	}
	pods := objects["StatefulSet/dlm"].Spec
	peers, clients := objects["Service/"+pods.ServiceName].Spec, objects["Service/dlm-client"].Spec
	if peers.ClusterIP != "None" || !peers.NotReady {
		t.Errorf("pods that are not ready cannot find each other: %+v", peers)
	}
	var selector map[string]string
	must(t, clients.Selector.Decode(&selector))
	if clients.NotReady || len(clients.Ports) != 1 || clients.Ports[0].Port != 7420 || !maps.Equal(selector, pods.Template.Metadata.Labels) {
		t.Errorf("clients must reach only the API of ready pods: %+v", clients)
	}
}

func TestUnitFileIsValid(t *testing.T) {
	t.Parallel()
	text, file := packaged(t, "dlm.service"), filepath.Join(t.TempDir(), "dlm.service")
	must(t, os.WriteFile(file, []byte(strings.ReplaceAll(text, "/usr/bin/dlm", dlmPath)), 0o644))
	verify := spawn(t, nil, "systemd-analyze", "verify", "--man=no", file)
	if verify.wait(0); strings.Contains(verify.stderr.String(), "dlm.service") || directive(t, text, "Type=") != "notify" {
		t.Errorf("%s\n%s", &verify.stderr, text)
	}
}

// service is the packaged unit's command, with a socket in the place of systemd.
type service struct {
	*node
	states daemontest.Log
}

// startService appends settings to the packaged configuration.
func startService(t *testing.T, settings string) *service {
	//lint:ignore usetesting the path must be short enough for a socket
	dir, err := os.MkdirTemp("", "dlm-")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: dir + "/notify"})
	must(t, err)
	t.Cleanup(func() { socket.Close() })
	s := &service{node: &node{addr: freeAddr(t)}}
	go func() { _, _ = io.Copy(&s.states, socket) }() // ends with the socket
	config := strings.NewReplacer("127.0.0.1:7420", s.addr, "/var/lib/dlm", dir).Replace(packaged(t, "dlm.yaml"))
	command := directive(t, packaged(t, "dlm.service"), "ExecStart=/usr/bin/dlm ")
	file := filepath.Join(t.TempDir(), "dlm.yaml")
	must(t, os.WriteFile(file, []byte(config+settings), 0o600))
	args := strings.Fields(strings.Replace(command, "/etc/dlm/dlm.yaml", file, 1))
	s.process = spawn(t, []string{"NOTIFY_SOCKET=" + dir + "/notify"}, dlmPath, append(args, servers.DLMSlowCommits)...)
	return s
}

func TestSystemdSingleNode(t *testing.T) {
	t.Parallel()
	s := startService(t, "")
	s.states.Await(t, `^READY=1\nSTATUS=serving as a single node`)
	wantText(t, s.get("/readyz"), "ok")
	s.signal(syscall.SIGHUP).stderr.Await(t, "reloaded")
	s.signal(syscall.SIGTERM).wait(0)
	s.states.Await(t, "STOPPING=1")
}

func TestSystemdStartsTheFirstNodeOfThree(t *testing.T) {
	t.Parallel()
	peers := []string{freeAddr(t), freeAddr(t), freeAddr(t)}
	start := func(i int) *service {
		return startService(t, "peer-listen: "+peers[i]+"\npeers: "+strings.Join(peers, ",")+"\n")
	}
	first := start(0)
	first.states.Await(t, `^READY=1\nSTATUS=not ready: `)
	start(1)
	start(2).states.Await(t, `^READY=1\n`)
	first.states.Await(t, "STATUS=serving")
}
