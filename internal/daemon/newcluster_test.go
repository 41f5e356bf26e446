package daemon

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/clusterdir"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
)

// machine has the places that outlast a node's data directory.
type machine struct {
	t                  *testing.T
	config, logs, home string
}

func newMachine(t *testing.T) *machine { return &machine{t, t.TempDir(), t.TempDir(), t.TempDir()} }

// start loads the settings on an empty volume, lets the node get a cluster, and
// reports whether that one pauses.
func (m *machine) start(settings string) (pauses bool) {
	m.t.Helper()
	return m.run(settings).raft.PauseIfEmpty
}

func (m *machine) run(settings string) *daemon {
	m.t.Helper()
	file := filepath.Join(m.config, "dlm.yaml")
	daemontest.Must(m.t, os.WriteFile(file, []byte("data-dir: raft\n"+settings), 0o600))
	env := map[string]string{"HOME": m.home, "LOGS_DIRECTORY": m.logs, "STATE_DIRECTORY": m.t.TempDir(), "DLM_SERVE_CONFIG": file}
	d := &daemon{Config: NewConfig()}
	daemontest.Must(m.t, d.Load(func(name string) (string, bool) {
		value, ok := env[name]
		return value, ok
	}))
	d.api.Logger = slog.New(slog.DiscardHandler)
	daemontest.Must(m.t, d.usePermit("c"))
	return d
}

// Virtual time begins at 2000-01-01T00:00:00Z.
const (
	timedPermit = "new-cluster: 2000-01-01T01:00:00Z\n"
	otherPermit = "new-cluster: 2000-01-01T01:00:00.000001Z\n"
	oncePermit  = "new-cluster: once\n"
	olderInit   = "config-relative-paths: true\n"
)

func TestWhichEmptyStartsPause(t *testing.T) {
	for name, tc := range map[string]struct {
		first       string
		firstPauses bool
		lost        string // with the volume
		wait        time.Duration
		second      string
		pauses      bool
	}{
		"no setting":                    {},
		"always":                        {first: "pause-if-empty: true", firstPauses: true, second: "pause-if-empty: true", pauses: true},
		"turned off":                    {first: timedPermit, second: timedPermit + "pause-if-empty: false"},
		"turned on beside a permit":     {first: timedPermit + "pause-if-empty: true", second: timedPermit, pauses: true},
		"only the settings remain":      {first: timedPermit, lost: "logs home", second: timedPermit, pauses: true},
		"only the logs remain":          {first: timedPermit, lost: "config home", second: timedPermit, pauses: true},
		"only the home remains":         {first: timedPermit, lost: "config logs", second: timedPermit, pauses: true},
		"nothing remains":               {first: timedPermit, lost: "config logs home", wait: time.Hour, second: timedPermit, pauses: true},
		"unused and not yet expired":    {wait: time.Hour - 1, second: timedPermit},
		"the files of another init":     {first: timedPermit, second: otherPermit},
		"once":                          {first: oncePermit, second: oncePermit, pauses: true},
		"once, unused for a year":       {wait: 365 * 24 * time.Hour, second: oncePermit},
		"once, under systemd":           {first: oncePermit, lost: "config home", second: oncePermit, pauses: true},
		"once, after the files of init": {first: timedPermit, second: oncePermit, pauses: true},
		"once, for another node":        {first: timedPermit, lost: "config logs", second: oncePermit},
		"an older init":                 {first: olderInit, second: olderInit, pauses: true},
		"an older init, turned on":      {second: olderInit + "pause-if-empty: true", pauses: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newMachine(t)
				if got := m.start(tc.first); got != tc.firstPauses {
					t.Errorf("the first start pauses: %v", got)
				}
				places := map[string]*string{"config": &m.config, "logs": &m.logs, "home": &m.home}
				for place := range strings.FieldsSeq(tc.lost) {
					*places[place] = t.TempDir()
				}
				time.Sleep(tc.wait)
				if got := m.start(tc.second); got != tc.pauses {
					t.Errorf("the second start pauses: %v", got)
				}
			})
		})
	}
}

// Without a config file, a marker has no place.
func TestPermitThatCannotBeUsedUpMustExpire(t *testing.T) {
	c, err := load(t, nil, "--new-cluster=once")
	if err != nil || !c.raft.PauseIfEmpty {
		t.Errorf("pauses: %v, %v", c.raft.PauseIfEmpty, err)
	}
	_, err = load(t, nil, "--new-cluster=true")
	daemontest.WantError(t, err, err, `new-cluster is "true", must be once or a time`)
}

// A rebuilt host has only its settings. It pauses, or doctor has named the setting beforehand.
func TestRebuiltHostPausesOrDoctorWarns(t *testing.T) {
	const peerFiles = "peer-ca: DIR/ca.crt\npeer-cert: DIR/peer.crt\npeer-key: DIR/peer.key\npeer-listen: 127.0.0.1:7421\n"
	for name, tc := range map[string]struct {
		settings string
		age      time.Duration
		warning  string // empty if the host pauses
	}{
		"init, first hour":       {timedPermit, time.Hour - 1, "new-cluster is set: until 2000-01-01T01:00:00Z"},
		"init, later":            {timedPermit, time.Hour, ""},
		"older init, first hour": {olderInit + peerFiles, time.Hour - 1, "pause-if-empty is not set: until 2000-01-01T01:00:00Z"},
		"older init, later":      {olderInit + peerFiles, time.Hour, ""},
		"older init, no CA":      {olderInit, time.Hour, "pause-if-empty is not set"},
		"older init, advised":    {olderInit + peerFiles + "pause-if-empty: true", 0, ""},
		"once":                   {oncePermit, time.Hour, "new-cluster is set"},
		"once, turned on":        {oncePermit + "pause-if-empty: true", time.Hour, "new-cluster is set"},
		"turned off":             {timedPermit + "pause-if-empty: false", time.Hour, "pause-if-empty is false"},
		"no setting":             {"", time.Hour, "pause-if-empty is not set"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				_, err := clusterdir.Dir(dir).Init([]string{"n1=127.0.0.1"}, nil, clusterdir.Lifetimes{})
				daemontest.Must(t, err)
				settings := strings.ReplaceAll(tc.settings, "DIR", filepath.Join(dir, "n1"))
				original := newMachine(t)
				original.run(settings)
				restarted := original.run(settings) // its markers must not hide the risk
				time.Sleep(tc.age)

				warned := slices.ContainsFunc(restarted.findings(), func(f driver.Finding) bool {
					return f.Check == "empty start" && f.Severity == driver.SeverityWarning && strings.HasPrefix(f.Detail, tc.warning)
				})
				if warned != (tc.warning != "") {
					t.Errorf("want the warning %q, got %+v", tc.warning, restarted.findings())
				}
				if pauses := newMachine(t).start(settings); pauses != (tc.warning == "") {
					t.Errorf("the rebuilt host pauses: %t", pauses)
				}
			})
		})
	}
}
