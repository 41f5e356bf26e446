package daemon

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/certs/certstest"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/reload"
)

// credentialFiles are the contents of files, by setting.
type credentialFiles map[string]string

func validFiles(ca *certstest.Cert) credentialFiles {
	files := credentialFiles{"peer-ca": ca.PEM(), "tls-client-ca": ca.PEM(), "clients-file": daemontest.Client("a")}
	return files.with("peer", ca.Issue("dlm-peer")).with("tls", ca.Issue("server"))
}

func (f credentialFiles) with(prefix string, cert *certstest.Cert) credentialFiles {
	f[prefix+"-cert"], f[prefix+"-key"] = cert.PEM(), cert.KeyPEM()
	return f
}

func (f credentialFiles) write(t *testing.T, dir string) (args []string) {
	for setting, content := range f {
		daemontest.Must(t, os.WriteFile(filepath.Join(dir, setting), []byte(content), 0o600))
		args = append(args, "--"+setting, filepath.Join(dir, setting))
	}
	return args
}

// watch runs the reloading of a server on the files, and returns its log.
func watch(t *testing.T, files credentialFiles, dir string) (*Config, *daemontest.Log) {
	c, err := load(t, nil, files.write(t, dir)...)
	daemontest.Must(t, err)
	log := new(daemontest.Log)
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	go c.watchCredentials(ctx, slog.New(slog.NewTextHandler(log, nil)), nil)
	return c, log
}

func sleepPolls(n int) {
	time.Sleep(time.Duration(n) * reload.Interval)
	synctest.Wait()
}

func TestLoadAndReloadRefuseTheSameFiles(t *testing.T) {
	expired, early := certstest.Valid(-2*time.Hour, -time.Hour), certstest.Valid(time.Hour, 2*time.Hour)
	serverOnly, clientOnly := certstest.Usage(x509.ExtKeyUsageServerAuth), certstest.Usage(x509.ExtKeyUsageClientAuth)
	issued := func(prefix, name string, options ...certstest.Option) func(*certstest.Cert) credentialFiles {
		return func(ca *certstest.Cert) credentialFiles {
			return credentialFiles{}.with(prefix, ca.Issue(name, options...))
		}
	}
	otherKey := func(setting string) func(*certstest.Cert) credentialFiles {
		return func(ca *certstest.Cert) credentialFiles { return credentialFiles{setting: ca.KeyPEM()} }
	}
	for _, test := range []struct {
		want   string
		change func(ca *certstest.Cert) credentialFiles
	}{
		{"lacks the DNS name", issued("peer", "other")},
		{"lacks the DNS name", issued("peer", "*")},
		{"usage clientAuth", issued("peer", "dlm-peer", serverOnly)},
		{"usage serverAuth", issued("peer", "dlm-peer", clientOnly)},
		{"expired at", issued("peer", "dlm-peer", expired)},
		{"not valid until", issued("peer", "dlm-peer", early)},
		{"does not match", otherKey("peer-key")},
		{"no PEM certificate", otherKey("peer-ca")},
		{"unknown authority", func(ca *certstest.Cert) credentialFiles { return credentialFiles{"peer-ca": ca.Issue("other").PEM()} }},
		{"CA certificate", func(ca *certstest.Cert) credentialFiles {
			return issued("peer", "dlm-peer")(ca.Issue("intermediate", certstest.AsCA, expired))
		}},
		{"usage serverAuth", issued("tls", "server", clientOnly)},
		{"expired at", issued("tls", "server", expired)},
		{"not valid until", issued("tls", "server", early)},
		{"does not match", otherKey("tls-key")},
		{"no PEM certificate", otherKey("tls-client-ca")},
		{"no clients", func(*certstest.Cert) credentialFiles { return credentialFiles{"clients-file": ""} }},
	} {
		synctest.Test(t, func(t *testing.T) {
			ca, dir := certstest.NewCA(t, "ca"), t.TempDir()
			files := validFiles(ca)
			c, log := watch(t, files, dir)
			args, before := files.write(t, dir), fmt.Sprint(c.credentials.inUse(), c.tls.pair.Load())
			test.change(ca).write(t, dir)
			_, err := load(t, nil, args...)
			daemontest.WantText(t, fmt.Sprint(err), test.want, dir)

			sleepPolls(10)
			daemontest.WantText(t, log.String(), test.want)
			daemontest.WantText(t, fmt.Sprint(c.credentials.findings()), "previous version stays in use")
			_, err = c.raft.TLS.Verify()
			if strings.Count(log.String(), "\n") != 1 || err != nil || before != fmt.Sprint(c.credentials.inUse(), c.tls.pair.Load()) {
				t.Errorf("%s: the files in use changed, or %v, or more than one line was logged:\n%s", test.want, err, log)
			}
		})
	}
}

func TestExpiryIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, dir := certstest.NewCA(t, "ca"), t.TempDir()
		renew := func() credentialFiles {
			return validFiles(ca).with("tls", ca.Issue("server", certstest.Valid(0, time.Minute)))
		}
		_, log := watch(t, renew(), dir)
		for range 3 { // an issuer renews with a third left
			sleepPolls(40)
			renew().write(t, dir)
		}
		sleepPolls(44)
		if strings.Contains(log.String(), "a certificate") {
			t.Errorf("a certificate that is renewed in time caused a warning:\n%s", log)
		}
		sleepPolls(60)
		for _, want := range []string{`"server\" expires in 15s`, `"server\" expired at`, "level=WARN", "level=ERROR"} {
			if strings.Count(log.String(), want) != 1 {
				t.Errorf("want %s once in:\n%s", want, log)
			}
		}
	})
}

func TestSupersededClientCAsCauseNoWarning(t *testing.T) {
	soon := certstest.Valid(-certstest.Year, time.Hour)
	ca := certstest.NewCA(t, "ca")
	for extra, want := range map[*certstest.Cert]string{
		certstest.NewCA(t, "ca", soon): "[]", certstest.NewCA(t, "gone", certstest.Valid(-2*time.Hour, -time.Hour)): "[]",
		certstest.NewCA(t, "second", soon): `tls-client-ca: CA certificate "second" expires in`,
	} {
		files := validFiles(ca)
		files["tls-client-ca"] += extra.PEM()
		c, err := load(t, nil, append(files.write(t, t.TempDir()), "--data-dir="+t.TempDir())...)
		daemontest.Must(t, err)
		daemontest.WantText(t, fmt.Sprint(c.Warnings()), want)
	}
}

func TestCheckFindsWhatWouldStopAStart(t *testing.T) {
	dir, file := t.TempDir(), daemontest.File(t, "")
	daemontest.Must(t, os.Symlink(dir+"/unmounted", dir+"/link"))
	for args, want := range map[string]string{
		"--audit-log " + dir:                                            "is a directory",
		"--audit-log " + file + "/audit":                                "not a directory",
		"--audit-log " + dir + "/no/audit":                              "does not exist",
		"--data-dir " + file + "/raft":                                  "not a directory",
		"--data-dir " + dir + "/link/raft":                              "a link to a directory that does not exist",
		"--listen a/b:1 --insecure-listen":                              "must be HOST:PORT",
		"--listen localhost:1 --peer-listen 127.0.0.1:1":                "both use port 1",
		"--listen :1 --insecure-listen --peer-listen [::1]:1":           "both use port 1",
		"--listen 127.0.0.1:1 --peer-listen 127.0.0.2:1":                "<nil>",
		"--listen 127.0.0.1:0 --peer-listen 127.0.0.1:0":                "<nil>",
		"--data-dir " + dir + "/a/b --audit-log " + dir + "/audit.json": "<nil>",
	} {
		_, err := load(t, nil, strings.Fields(args)...)
		daemontest.WantText(t, fmt.Sprint(err), want)
	}
	c, err := load(t, nil, "--listen=192.0.2.1:1", "--insecure-listen")
	daemontest.WantText(t, fmt.Sprint(err, c.Warnings()), "<nil>", "not an address of this machine")
}

func TestConfigRelativePaths(t *testing.T) {
	dir, cwd := t.TempDir(), t.TempDir()
	t.Chdir(cwd)
	const paths, relative = "data-dir: raft\naudit-log: audit\n", "config-relative-paths: true\n"
	state := map[string]string{"STATE_DIRECTORY": cwd + "/state"}
	check := func(config string, env map[string]string, want string, args ...string) {
		t.Helper()
		daemontest.Must(t, os.WriteFile(dir+"/dlm.yaml", []byte(config), 0o600))
		c, err := load(t, env, append(args, "--config", dir+"/dlm.yaml")...)
		if got := c.raft.Dir + " " + c.auditLog; err != nil || got != want {
			t.Errorf("%q, %q: got %s, %v; want %s", config, args, got, err, want)
		}
	}
	check(paths, nil, cwd+"/raft audit")
	check(paths+relative, nil, dir+"/raft "+dir+"/audit")
	check(paths+relative, map[string]string{"DLM_SERVE_AUDIT_LOG": "variable"}, cwd+"/flag variable", "--data-dir=flag")
	check("data-dir: ~/raft\n"+relative, nil, "/home/user/raft ")
	check(paths+relative, state, cwd+"/state/raft "+dir+"/audit")
	daemontest.Must(t, os.Mkdir(dir+"/raft", 0o700))
	daemontest.Must(t, os.WriteFile(dir+"/raft/node.db", nil, 0o600))
	check(paths+relative, state, dir+"/raft "+dir+"/audit")
}
