package daemon

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/reload"
)

const reloadFailed = "reload failed; the previous version of each faulty file stays in use"

// credentials are the files that a running server reloads, and the certificates
// that it has taken from them.
type credentials struct {
	files []watchedFiles // fixed after Load

	mu     sync.Mutex
	chains map[string][]*x509.Certificate // by setting
}

// watchedFiles are named after their first setting.
type watchedFiles struct {
	setting string
	*reload.Files
}

func (c *credentials) use(setting string, chain []*x509.Certificate) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.chains == nil {
		c.chains = make(map[string][]*x509.Certificate)
	}
	c.chains[setting] = chain
}

func (c *credentials) inUse() map[string][]*x509.Certificate {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.chains)
}

// expiries has one finding for each certificate setting, with its name as the check.
func (c *credentials) expiries() (findings []driver.Finding) {
	chains := c.inUse()
	for _, setting := range slices.Sorted(maps.Keys(chains)) {
		findings = append(findings, certs.Finding(setting, "", certs.RenewalAdvice, chains[setting]...))
	}
	return findings
}

// findings is for dlm doctor. A Raft node reports on its peer certificate itself.
func (c *credentials) findings() []driver.Finding {
	findings := slices.DeleteFunc(c.expiries(), func(f driver.Finding) bool { return strings.HasPrefix(f.Check, "peer-") })
	for _, f := range c.files {
		if f.Err() != nil {
			// The error may quote the clients file, which is not for every client to read.
			findings = append(findings, driver.Finding{
				Check: "reload", Severity: driver.SeverityWarning, Fix: "correct the files; the node's log has the error",
				Detail: fmt.Sprintf("the files of %s were changed but are not valid, so the previous version stays in use", f.setting),
			})
		}
	}
	return findings
}

func (c *credentials) registerMetrics(registry prometheus.Registerer) {
	gauge := func(name, help, setting string, value func() float64) {
		opts := prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: prometheus.Labels{"setting": setting}}
		registry.MustRegister(prometheus.NewGaugeFunc(opts, value))
	}
	for setting := range c.inUse() {
		gauge("dlm_server_certificate_expiry_timestamp_seconds", "When the first certificate of a setting expires.", setting,
			func() float64 { return float64(certs.NotAfter(c.inUse()[setting]...).Unix()) })
		gauge("dlm_server_certificate_renewal_timestamp_seconds", "When a certificate of a setting is overdue for renewal.", setting,
			func() float64 { return float64(certs.RenewBy(c.inUse()[setting]...).Unix()) })
	}
	for _, f := range c.files {
		gauge("dlm_server_reload_failed", "1 while a setting's files are invalid and their previous version is in use.", f.setting,
			func() float64 { return map[bool]float64{true: 1}[f.Err() != nil] })
	}
}

// credentialWatcher reloads the credentials, and logs each change of their state once.
type credentialWatcher struct {
	*Config
	log    *slog.Logger
	logged map[string]string // the last state, by setting or warning
}

// watchCredentials polls until the context ends. Each signal reloads at once.
func (c *Config) watchCredentials(ctx context.Context, log *slog.Logger, signals <-chan os.Signal) {
	w := &credentialWatcher{Config: c, log: log}
	for w.logWarnings(); ; w.logWarnings() {
		select {
		case <-ctx.Done():
			return
		case <-signals:
			w.reloadNow()
		case <-time.After(reload.Interval): // a ticker could fire twice in a row after a stall
			w.poll()
		}
	}
}

func (w *credentialWatcher) poll() {
	for _, f := range w.credentials.files {
		if applied, err := f.Poll(); err != nil {
			w.log.Error(reloadFailed, "setting", f.setting, "error", err)
		} else if applied {
			w.log.Info("loaded changed files", "setting", f.setting)
		}
	}
}

func (w *credentialWatcher) reloadNow() {
	var errs []error
	for _, f := range w.credentials.files {
		errs = append(errs, f.Reload())
	}
	if err := errors.Join(errs...); err != nil {
		w.log.Error(reloadFailed, "error", err)
		return
	}
	w.log.Info("reloaded clients and certificates")
}

func (w *credentialWatcher) logWarnings() {
	previous := w.logged
	w.logged = make(map[string]string)
	isNew := func(subject, state string) bool {
		w.logged[subject] = state
		return previous[subject] != state
	}
	chains := w.credentials.inUse()
	for _, f := range w.credentials.expiries() {
		switch state := fmt.Sprint(f.Severity, certs.NotAfter(chains[f.Check]...)); {
		case !isNew(f.Check, state):
		case f.Severity == driver.SeverityWarning:
			w.log.Warn("a certificate expires soon", "setting", f.Check, "detail", f.Detail, "fix", f.Fix)
		case f.Severity == driver.SeverityCritical:
			w.log.Error("a certificate is not valid", "setting", f.Check, "detail", f.Detail, "fix", f.Fix)
		}
	}
	for _, warning := range w.settingWarnings() {
		if isNew(warning, "logged") {
			w.log.Warn("check the settings", "detail", warning)
		}
	}
	for _, warning := range w.auth.Warnings() {
		if isNew(warning, "logged") {
			w.log.Warn("check the clients file", "detail", warning)
		}
	}
}
