package daemon

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm/internal/certs/certstest"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/setting/settingflag"
)

func TestKeyInPlaceOfAPathIsNotQuoted(t *testing.T) {
	key := certstest.NewCA(t, "ca").KeyPEM()
	NewConfig().Flags.VisitAll(func(flag *pflag.Flag) {
		if placeholder, _ := pflag.UnquoteUsage(flag); settingflag.IsPath(placeholder) {
			_, err := load(t, map[string]string{envName(flag): key})
			if want := flag.Name + ": the value is PEM text, but the path of a file is needed"; fmt.Sprint(err) != want {
				t.Errorf("got %v, want %s", err, want)
			}
		}
	})
}

func TestEncryptedKeyIsNamed(t *testing.T) {
	files := validFiles(certstest.NewCA(t, "ca"))
	files["tls-key"] = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n"
	_, err := load(t, nil, files.write(t, t.TempDir())...)
	daemontest.WantText(t, fmt.Sprint(err), "the private key is encrypted")
}

func TestReloadKeepsACertificateThatClientsAccept(t *testing.T) {
	for want, issue := range map[string]func(*certstest.Cert) *certstest.Cert{
		"expired at": func(ca *certstest.Cert) *certstest.Cert {
			return ca.Issue("intermediate", certstest.AsCA, certstest.Valid(-2*time.Hour, -time.Hour)).Issue("server")
		},
		"subject alternative names": func(ca *certstest.Cert) *certstest.Cert {
			return ca.Issue("server", func(c *x509.Certificate) { c.DNSNames = nil })
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			ca, dir := certstest.NewCA(t, "ca"), t.TempDir()
			files := validFiles(ca)
			replaces := func(c *Config) bool {
				before := c.tls.pair.Load()
				files.with("tls", issue(ca)).write(t, dir)
				sleepPolls(3)
				return c.tls.pair.Load() != before
			}
			c, log := watch(t, files, dir)
			if replaces(c) {
				t.Errorf("%s: a working certificate was replaced", want)
			}
			daemontest.WantText(t, log.String(), "reload failed", want)

			c, log = watch(t, files, dir)
			if !replaces(c) {
				t.Errorf("%s: a node that started with such a certificate cannot renew it", want)
			}
			daemontest.WantText(t, log.String(), want)
			daemontest.WantText(t, fmt.Sprint(c.Warnings()), want)
		})
	}
}

func TestAllowedHostsThatNeverMatch(t *testing.T) {
	for hosts, want := range map[string]string{
		"*,a.test,::1": "[]", "*.a.test": "in full", ".a.test": "in full",
		"https://a.test": `name, "a.test"`, "a.test:443": `name, "a.test"`, "http://a.test:80/dlm": `name, "a.test"`,
	} {
		c, err := load(t, nil, "--allowed-hosts", hosts, "--data-dir", t.TempDir())
		daemontest.Must(t, err)
		daemontest.WantText(t, fmt.Sprint(c.Warnings()), want)
	}
}

func TestSnapshotReplacesOnlyABackup(t *testing.T) {
	errReached := errors.New("the download began")
	for content, replaced := range map[string]bool{"": true, "DLMS\x01": true, "DLMN\x01": false, "D": false, "-----BEGIN": false} {
		_, err := saveBackup(daemontest.File(t, content), func(io.Writer) error { return errReached })
		if errors.Is(err, errReached) != replaced || strings.Contains(fmt.Sprint(err), "is not a snapshot") == replaced {
			t.Errorf("%q: got %v", content, err)
		}
	}
}

func TestPackagedConfigKeepsItsDataApart(t *testing.T) {
	packaged, other := t.TempDir(), t.TempDir()
	daemontest.Must(t, os.Symlink(packaged, other+"/link"))
	check := func(configDir, state, want string) {
		t.Helper()
		if got := dataBase(configDir, packaged, "raft", func(string) (string, bool) { return state, true }); got != want {
			t.Errorf("settings in %s: the data is in %s, want %s", configDir, got, want)
		}
	}
	check(packaged, "", "/var/lib/dlm")
	check(other+"/link", "", "/var/lib/dlm")
	check(packaged, "/state", "/state")
	check(other, "", other)
	daemontest.Must(t, errors.Join(os.Mkdir(packaged+"/raft", 0o700), os.WriteFile(packaged+"/raft/node.db", nil, 0o600)))
	check(packaged, "", packaged)
}
