package daemon_test

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/certs/certstest"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/servers"
)

func (c *secureCluster) renew(lifetime string, nodes ...string) {
	c.files("renew", append(nodes, "--valid-for="+lifetime)...)
}

// only returns a function that starts dlm as the admin, on one node.
func (c *secureCluster) only(name string) func(args ...string) *process {
	return cli(c.t, "dlms://"+c.nodes[name].addr+c.url[strings.Index(c.url, "?"):])
}

func TestCertificateWithAnHourLeft(t *testing.T) {
	t.Parallel()
	c, _ := initCluster(t)
	c.renew("1h", "n2")
	c.startAll(stableLeader).only("n1")("doctor", "--strict").wait(78, `"n2 peer" expires in 5`, `"n2 server" expires in 5`, "dlm cluster renew", "0 critical",
		`"n3 peer" is valid until`)
	c.nodes["n2"].stderr.Await(t, `a certificate expires soon.*n2 peer`)

	bundle, err := certs.ParseBundle([]byte(readFile(t, c.dir, "n2/peer.crt")))
	must(t, err)
	notAfter := bundle[0].NotAfter.Unix()
	wantText(t, c.get("n2", "/metrics"),
		fmt.Sprintf(`dlm_server_certificate_expiry_timestamp_seconds{setting="peer-cert"} %v`, float64(notAfter)),
		fmt.Sprintf(`dlm_server_certificate_renewal_timestamp_seconds{setting="peer-cert"} %v`, float64(notAfter-3600)),
		`expiry_timestamp_seconds{setting="peer-ca"}`, `expiry_timestamp_seconds{setting="tls-cert"}`)
}

func TestDoctorWarnsOfTheClientsCertificates(t *testing.T) {
	t.Parallel()
	lastHour := certstest.Valid(-certstest.Year, time.Hour)
	serverCA, clientCA := certstest.NewCA(t, "server CA", lastHour), certstest.NewCA(t, "client CA", lastHour)
	server, client := serverCA.Issue("localhost"), clientCA.Issue("app", certstest.Valid(-24*time.Hour, time.Hour))
	file := func(content string) string { return daemontest.File(t, content) }
	n := serve(t, "--store", "sqlite://"+filepath.Join(t.TempDir(), "locks.db"), "--tls-cert", file(server.PEM()), "--tls-key", file(server.KeyPEM()),
		"--tls-client-ca", file(clientCA.PEM()), "--clients-file", file("app: {certificate-names: app}"))
	url := fmt.Sprintf("dlms://%s?timeout=30s&server_name=localhost&ca=%s&cert=%s&key=%s", n.addr, file(serverCA.PEM()), file(client.PEM()), file(client.KeyPEM()))
	cli(t, url)("doctor").wait(0, `"server CA" expires in`, `"client CA" expires in`, `"app" expires in`)
}

func TestExpiredClusterHealsWithoutARestart(t *testing.T) {
	t.Parallel()
	c, _ := initCluster(t)
	c.startAll().admin("acquire", "--ttl=1h", "k").wait(0)
	server := map[string]string{}
	for _, file := range []string{"server.crt", "server.key"} {
		server[file] = readFile(t, c.dir, "n1", file)
	}
	c.renew("8s")
	for _, n := range c.nodes {
		n.signal(syscall.SIGHUP)
	}
	for name, n := range c.nodes {
		n.stderr.Await(t, `level=ERROR .*`+name+` peer\\" expired at`)
		n.stderr.Await(t, `level=ERROR .*`+name+` server\\" expired at`)
	}
	c.admin("doctor").wait(69, `certificate "n1 server" expired at`, `certificate "n3 server" expired at`)

	// With a valid server certificate, n1 responds again. Freezing the others forces an election.
	for file, content := range server {
		must(t, os.WriteFile(filepath.Join(c.dir, "n1", file), []byte(content), 0o600))
	}
	servers.Until(t, "n1 responds", func() bool { return c.get("n1", "/healthz") == "ok\n" })
	c.nodes["n2"].signal(syscall.SIGSTOP)
	c.nodes["n3"].signal(syscall.SIGSTOP)
	servers.Until(t, "n1 has no leader", func() bool { return strings.Contains(c.get("n1", "/metrics"), "dlm_raft_has_leader 0") })
	n1 := c.only("n1")
	for code, p := range map[int][]*process{78: {n1("doctor")}, 69: {n1("cluster", "status"), n1("get", "k")}} {
		for _, p := range p {
			if out := p.wait(code, `certificate "n1 peer" expired at`) + p.stderr.String(); strings.Contains(out, "restore") {
				t.Errorf("%q advises a restore:\n%s", p.cmd.Args, out)
			}
		}
	}

	c.nodes["n2"].signal(syscall.SIGCONT)
	c.nodes["n3"].signal(syscall.SIGCONT)
	c.renew("365d")
	c.ready().admin("run", "--no-wait", "k", "--", "true").wait(75)
}

func TestCheckRefusesWhatStartRefuses(t *testing.T) {
	t.Parallel()
	ca := certstest.NewCA(t, "ca")
	file := func(content string) string { return daemontest.File(t, content) }
	peer := func(cert *certstest.Cert) []string {
		return []string{"--peer-cert", file(cert.PEM()), "--peer-key", file(cert.KeyPEM()), "--peer-ca", file(ca.PEM())}
	}
	server := ca.Issue("localhost", certstest.Valid(time.Hour, 2*time.Hour))
	addr := freeAddr(t)
	for want, args := range map[string][]string{
		`lacks the DNS name "dlm-peer"`:           peer(ca.Issue("other")),
		"lacks the extended key usage clientAuth": peer(ca.Issue("dlm-peer", certstest.Usage(x509.ExtKeyUsageServerAuth))),
		"unknown authority":                       peer(certstest.NewCA(t, "other").Issue("dlm-peer")),
		`"dlm-peer" expired at`:                   peer(ca.Issue("dlm-peer", certstest.Valid(-2*time.Hour, -time.Hour))),
		`"dlm-peer" is not valid until`:           peer(ca.Issue("dlm-peer", certstest.Valid(time.Hour, 2*time.Hour))),
		`"localhost" is not valid until`:          {"--tls-cert", file(server.PEM()), "--tls-key", file(server.KeyPEM())},
		"is a directory":                          {"--audit-log", t.TempDir()},
		"both use port":                           {"--peer-listen", addr},
	} {
		args = append([]string{"serve", "--listen", addr}, args...)
		check, start := spawn(t, nil, dlmPath, append(args, "--check")...), spawn(t, nil, dlmPath, args...)
		check.wait(78, want)
		if start.wait(78); start.stderr.String() != check.stderr.String() {
			t.Errorf("start says %q, and --check %q", &start.stderr, &check.stderr)
		}
	}
	spawn(t, nil, dlmPath, append([]string{"serve", "--check"}, peer(ca.Issue("dlm-peer"))...)...).wait(0, "valid")
}

func TestCheckReadsTheDataDirectory(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 2)
	startHosts(hosts)
	h, backup := hosts[0], filepath.Join(t.TempDir(), "backup")
	run := func(args ...string) *process {
		return spawn(t, nil, dlmPath, append([]string{"serve", "--data-dir", h.dir, "--listen", h.listen, "--peer-listen", h.peer}, args...)...)
	}
	cli(t, hostsURL(hosts...))("cluster", "snapshot", backup).wait(0)
	run("--check", peersFlag(hosts...)).wait(0, "valid")
	h.kill()
	run("--check", peersFlag(hosts...)).wait(0, "valid")
	both := func(code int, want string, args ...string) {
		t.Helper()
		run(append(args, "--check")...).wait(78, want)
		run(args...).wait(code, want)
	}
	both(78, "peers is required")
	both(78, "restore cannot be applied", peersFlag(hosts...), "--restore", backup)
	must(t, os.Remove(filepath.Join(h.dir, "node.db")))
	both(69, "there is a log, but node.db", peersFlag(hosts...))
	must(t, os.WriteFile(filepath.Join(h.dir, "node.db"), []byte("damaged"), 0o600))
	both(69, "node.db has a wrong checksum", peersFlag(hosts...))
	h.wipe()
	run("--check").wait(0, "valid")
}

// secret is a directory that changes as a mounted Kubernetes Secret does.
type secret struct {
	t       *testing.T
	dir     string
	version int
}

func (s *secret) path(name string) string { return filepath.Join(s.dir, name) }

func (s *secret) update(files map[string]string) {
	s.version++
	version := fmt.Sprint("..", s.version)
	must(s.t, os.Mkdir(s.path(version), 0o700))
	for name, content := range files {
		must(s.t, os.WriteFile(s.path(version+"/"+name), []byte(content), 0o600))
		if s.version == 1 {
			must(s.t, os.Symlink("..data/"+name, s.path(name)))
		}
	}
	must(s.t, os.Symlink(version, s.path("..data_tmp")))
	must(s.t, os.Rename(s.path("..data_tmp"), s.path("..data")))
	must(s.t, os.RemoveAll(s.path(fmt.Sprint("..", s.version-1))))
}

// listen opens an event stream, and returns a channel that receives the error that ends it.
func listen(t *testing.T, addr string, config *tls.Config, token string) <-chan error {
	config.ServerName = "localhost"
	transport := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true}
	t.Cleanup(transport.CloseIdleConnections)
	ctx, call := connect.NewClientContext(t.Context())
	if token != "" {
		call.RequestHeader().Set("Authorization", "Bearer "+token)
	}
	stream, err := dlmv1connect.NewDriverServiceClient(&http.Client{Transport: transport}, "https://"+addr).Listen(ctx, &dlmv1.ListenRequest{Manager: rand.Text()})
	if must(t, err); !stream.Receive() {
		t.Fatal(stream.Err())
	}
	ended := make(chan error, 1)
	go func() {
		for stream.Receive() {
			continue
		}
		ended <- stream.Err()
	}()
	return ended
}

func TestSecretIsReloadedWithoutASignal(t *testing.T) {
	t.Parallel()
	oldCA, newCA := certstest.NewCA(t, "old"), certstest.NewCA(t, "new")
	files := func(ca *certstest.Cert, client string) map[string]string {
		server, peer := ca.Issue("localhost"), ca.Issue("dlm-peer")
		return map[string]string{
			"tls-cert": server.PEM(), "tls-key": server.KeyPEM(), "tls-client-ca": ca.PEM(),
			"peer-cert": peer.PEM(), "peer-key": peer.KeyPEM(), "peer-ca": ca.PEM(),
			"clients-file": daemontest.Client(client) + daemontest.Client("kept", "certificate-names: [app]"),
		}
	}
	s, first, peerAddr := &secret{t: t, dir: t.TempDir()}, files(oldCA, "revoked"), freeAddr(t)
	s.update(first)
	args := []string{"--peer-listen", peerAddr, servers.DLMSlowCommits}
	for name := range first {
		args = append(args, "--"+name, s.path(name))
	}
	n := serve(t, args...)
	servers.Until(t, "the node is ready", func() bool { return getTLS(t, n.addr, "/readyz", oldCA.PEM(), "") == "ok\n" })
	trusting := func(ca *certstest.Cert, own ...tls.Certificate) *tls.Config {
		return &tls.Config{RootCAs: certs.Pool(ca.Certificate), Certificates: own}
	}
	byToken, byCertificate := listen(t, n.addr, trusting(oldCA), "revoked"), listen(t, n.addr, trusting(oldCA, *oldCA.Issue("app").Pair()), "")
	kept := listen(t, n.addr, trusting(oldCA), "kept")

	broken := files(newCA, "added")
	for name, content := range broken {
		broken[name] = content[:len(content)-20]
	}
	broken["clients-file"] = "added: ["
	s.update(broken)
	settings := []string{"clients-file", "tls-cert", "tls-client-ca", "peer-cert"}
	awaitMetric := func(ca *certstest.Cert, value int) {
		for _, setting := range settings {
			servers.Until(t, "the metric of "+setting, func() bool {
				return strings.Contains(getTLS(t, n.addr, "/metrics", ca.PEM(), "kept"), fmt.Sprintf("dlm_server_reload_failed{setting=%q} %d", setting, value))
			})
		}
	}
	awaitMetric(oldCA, 1)
	if len(byToken)+len(byCertificate) > 0 {
		t.Error("invalid files ended a stream")
	}

	s.update(files(newCA, "added"))
	awaitMetric(newCA, 0)
	servers.Until(t, "the streams end", func() bool { return len(byToken)+len(byCertificate) == 2 })
	wantText(t, getTLS(t, n.addr, "/metrics", newCA.PEM(), "revoked"), "unknown bearer token")
	listen(t, n.addr, trusting(newCA), "added")
	listen(t, n.addr, trusting(newCA, *newCA.Issue("app").Pair()), "")
	config := trusting(newCA, *newCA.Issue("dlm-peer").Pair())
	config.ServerName = "dlm-peer"
	conn, err := (&tls.Dialer{Config: config}).DialContext(t.Context(), "tcp", peerAddr)
	must(t, err)
	conn.Close()
	if failures := strings.Count(n.stderr.String(), "reload failed"); failures != len(settings) || len(kept) > 0 {
		t.Errorf("%d failures were logged, and %d streams of an unchanged client ended", failures, len(kept))
	}
}

func TestWildcardPrefixIsExplained(t *testing.T) {
	t.Parallel()
	const hint = `* is not a wildcard in the prefix "billing/*"; write "billing/"`
	clients := daemontest.File(t, daemontest.Client("ops", "prefixes: [billing/*]"))
	spawn(t, nil, dlmPath, "serve", "--check", "--clients-file", clients).wait(0, "warning", hint)
	n := serve(t, "--clients-file", clients).ready()
	n.stderr.Await(t, "not a wildcard")
	run := cli(t, urlOf(n)+"&token=ops")
	run("run", "billing/1", "--", "true").wait(69, hint)
	run("run", "billing/*1", "--", "true").wait(0)
}
