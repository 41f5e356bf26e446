//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/tests/chaos/fault"
)

// The files in a run's directory.
const (
	resultFile  = "result.json"
	historyFile = "history.jsonl"
	verdictFile = "verdict.txt"
	reportFile  = "report.html"
	logFile     = "run.log"
)

var safetyChecks = []string{verify.CheckOverlap, verify.CheckTokens, verify.CheckFencing, verify.CheckLinearizable}

// result is the content of resultFile.
type result struct {
	spec
	// Error says why the schedule was not completed.
	Error   string        `json:"error,omitempty"`
	Checked verify.Result `json:"result"`
	// BystanderLocks counts the locks that bystanders held during slow faults.
	BystanderLocks  int `json:"bystander_locks"`
	BystanderLosses int `json:"bystander_losses"`
}

// saveResult saves a history before it checks it, in case the checker crashes.
func saveResult(dir string, r run, history verify.History, bystanders []fault.BystanderReport, runErr error) error {
	if err := writeFile(dir, historyFile, history.Write); err != nil {
		return err
	}
	res := result{spec: r.spec, Checked: *verify.Check(history)}
	if len(r.store.Languages) > 0 {
		checkLanguages(&res.Checked, r.store, history)
	}
	res.checkBystanders(bystanders)
	if runErr != nil {
		res.Error = runErr.Error()
	}
	if err := errors.Join(writeFile(dir, verdictFile, res.Checked.WriteText), writeFile(dir, reportFile, res.Checked.WriteHTML)); err != nil {
		return err
	}
	return writeFile(dir, resultFile, res.writeJSON)
}

func writeFile(dir, name string, write func(io.Writer) error) error {
	file, err := os.Create(filepath.Join(dir, name))
	if err != nil {
		return err
	}
	return errors.Join(write(file), file.Close())
}

func (res result) writeJSON(w io.Writer) error {
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	return encoder.Encode(res)
}

func readResult(dir string) (res result, err error) {
	data, err := os.ReadFile(filepath.Join(dir, resultFile))
	if err == nil {
		err = json.Unmarshal(data, &res)
	}
	return res, err
}

// judge returns an error unless the run was completed and dlm kept its promises.
// Outside a store's assumptions, those are still recovery and cleanup.
func (res result) judge(r run) error {
	if res.Error != "" {
		return errors.New(res.Error)
	}
	for _, c := range res.Checked.Checks {
		excused := r.store.Peer || r.breaksAssumptions() && slices.Contains(safetyChecks, c.Name)
		if !excused && c.Status != verify.Pass && c.Status != verify.Skipped {
			return fmt.Errorf("%s: %s", c.Name, c.Status)
		}
	}
	return nil
}

// label is the verdict in a few words.
func (res result) label(r run) string {
	if res.Error != "" {
		return "incomplete"
	}
	label := string(res.Checked.Verdict)
	var causes []string
	for _, c := range res.Checked.Checks {
		if c.Status == res.Checked.Verdict && c.Status != verify.Pass {
			causes = append(causes, c.Name)
		}
	}
	if len(causes) > 0 {
		label += ": " + strings.Join(causes, ", ")
	}
	if r.breaksAssumptions() {
		label += " (outside assumptions)"
	}
	return label + res.bystanderSummary()
}
