package dashboard_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/certs/certstest"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/observe/promdlm"
)

const (
	alertsFile  = "../../packaging/monitoring/alerts.yaml"
	grafanaFile = "../../packaging/monitoring/grafana.json"
)

func (f fixture) read(path string) string {
	data, err := os.ReadFile(path)
	f.Must(err)
	return string(data)
}

func (f fixture) matches(pattern, text string) [][]string {
	found := regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1)
	if len(found) == 0 {
		f.Fatalf("nothing matches %s", pattern)
	}
	return found
}

func TestAlertRules(t *testing.T) {
	const cases = "testdata/alerts_test.yaml"
	f := newFixture(t)
	f.wantExit(f.start("promtool", "test", "rules", cases), 0, "SUCCESS")
	for _, alert := range f.matches(`alert: (\w+)`, f.read(alertsFile)) {
		daemontest.WantText(t, f.read(cases), "alertname: "+alert[1])
		daemontest.WantText(t, f.read("../../docs/troubleshooting.md"), "### "+alert[1])
	}
}

func TestGrafanaQueriesParse(t *testing.T) {
	f := newFixture(t)
	dashboard := strings.ReplaceAll(f.read(grafanaFile), "$__rate_interval", "5m")
	f.Must(json.Unmarshal([]byte(dashboard), new(struct{})))
	var rules strings.Builder
	rules.WriteString("groups:\n- name: panels\n  rules:\n")
	for i, query := range f.matches(`"expr": ("(?:\\.|[^"])*")`, dashboard) {
		fmt.Fprintf(&rules, "  - {record: query%d, expr: %s}\n", i, query[1])
	}
	f.wantExit(f.start("promtool", "check", "rules", daemontest.File(t, rules.String())), 0, "SUCCESS")
}

func TestMetricsExist(t *testing.T) {
	f := newFixture(t)
	scrape, files := f.scrapeAfterWorkload(), f.read(alertsFile)+f.read(grafanaFile)
	for _, metric := range f.matches(`dlm_\w+`, files) {
		f.matches(`(?m)^`+metric[0]+`[{ ]`, scrape)
	}
	for _, bucket := range f.matches(`(dlm_\w+)\{le=~"(.+?)"`, files) {
		f.matches(bucket[1]+`\{.*le="`+bucket[2]+`"`, scrape)
	}
	for _, sum := range f.matches(`sum by \((.+?)\) .*?(dlm_\w+)`, files) {
		for label := range strings.SplitSeq(sum[1], ", ") {
			if label != "job" { // Prometheus adds it
				f.matches(sum[2]+`\{.*\b`+label+`=`, scrape)
			}
		}
	}
}

// scrapeAfterWorkload returns the metrics of a node and of its client.
func (f fixture) scrapeAfterWorkload() string {
	collector, err := promdlm.New(&promdlm.Options{KeyClass: strings.ToUpper})
	f.Must(err)
	registry := prometheus.NewRegistry()
	f.Must(registry.Register(collector))
	app := httptest.NewServer(promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	defer app.Close()
	ca := certstest.NewCA(f, "ca")
	peer := ca.Issue("dlm-peer")
	node := f.serveRaft(
		"--peer-cert", daemontest.File(f, peer.PEM()), "--peer-key", daemontest.File(f, peer.KeyPEM()), "--peer-ca", daemontest.File(f, ca.PEM()))
	m := f.Manage(f.backend("dlm://"+node.addr+"?timeout=30s"), &dlm.LockConfig{Observer: collector})

	lock := f.Acquire(m, "k", time.Hour)
	f.Must(lock.Extend(f.Ctx(), time.Hour))
	_, err = m.TryLock(f.Ctx(), "k", time.Hour)
	daemontest.WantError(f, err, dlm.ErrHeld)
	ctx, cancel := context.WithCancel(f.Ctx())
	defer cancel()
	go func() { _, _ = m.AcquireLock(ctx, "k", time.Hour) }()
	await := func(metric string) { f.Until(metric, func() bool { return strings.Contains(f.get(app.URL), metric) }) }
	await("dlm_locks_waiting")
	cancel()
	await("dlm_lock_timeouts_total")
	f.Release(lock)
	f.wantResponse(403, "allowed-hosts", node.url+"/metrics", "", "Host", "other.example")

	server := f.get(node.url + "/metrics")
	f.Must(node.Process.Kill())
	await("dlm_lock_store_errors_total") // the event stream breaks
	await("dlm_lock_renewal_margin_seconds")
	return server + f.get(app.URL)
}
