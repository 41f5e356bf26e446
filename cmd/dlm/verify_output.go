package main

import (
	"bufio"
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/go-dlm/dlm/internal/verify"
)

// checkFiles finds an unwritable output before the run. It leaves all files as they were.
func (o *verifyOptions) checkFiles() error {
	for _, out := range []struct{ flag, path string }{{"--report", o.report}, {"--history", o.history}} {
		if info, err := os.Stat(out.path); out.path == "" || err == nil && info.Mode()&fs.ModeNamedPipe != 0 {
			continue // closing a pipe would end its reader
		}
		_, statErr := os.Lstat(out.path)
		f, err := os.OpenFile(out.path, os.O_WRONLY|os.O_CREATE, 0o666)
		if err != nil {
			return exitWith(exitCannotWrite, "%s: %w", out.flag, err)
		}
		f.Close()
		if errors.Is(statErr, fs.ErrNotExist) {
			defer os.Remove(out.path)
		}
	}
	if sameFile(o.report, o.history) || sameFile(o.report, o.check) {
		return usageError("--report would overwrite the history; choose another file")
	}
	return nil
}

func sameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && infoA.Mode().IsRegular() && os.SameFile(infoA, infoB)
}

// writeFile does nothing if the path is empty.
func writeFile(path string, write func(io.Writer) error) error {
	if path == "" {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o666)
	if err != nil {
		return err
	}
	w := bufio.NewWriter(f)
	if err = write(w); err == nil {
		err = w.Flush()
	}
	return errors.Join(err, f.Close())
}

type verdictJSON struct {
	Store           string               `json:"store"`
	Verdict         verify.Status        `json:"verdict"`
	Checks          []verify.CheckResult `json:"checks"`
	Duration        int64                `json:"duration_ms"`
	Operations      int                  `json:"operations"`
	Grants          int                  `json:"grants"`
	UnknownOutcomes int                  `json:"unknown_outcomes"`
	Overlaps        int                  `json:"overlaps"`
	StaleWrites     int                  `json:"stale_writes"`
	RejectedWrites  int                  `json:"rejected_writes"`
	Lost            int                  `json:"lost"`
	LostEarly       int                  `json:"lost_early"`
	Probes          int                  `json:"probes"`
	Availability    float64              `json:"availability"`
	LatencyP50      float64              `json:"latency_p50_ms"`
	LatencyP99      float64              `json:"latency_p99_ms"`
	LongestGap      int64                `json:"longest_gap_ms"`
	Faults          int                  `json:"faults,omitempty"`
	MaxRecovery     int64                `json:"max_recovery_ms,omitempty"`
}

func (a *app) printVerdict(r *verify.Result, asJSON bool) error {
	if !asJSON {
		return r.WriteText(a.Out)
	}
	return writeJSON(a.Out, verdictJSON{
		Store: r.Store, Verdict: r.Verdict, Checks: r.Checks, Duration: r.Duration.Milliseconds(),
		Operations: r.Operations, Grants: r.Acquired, UnknownOutcomes: r.UnknownOutcomes,
		Overlaps: r.Overlaps, StaleWrites: r.StaleWrites, RejectedWrites: r.RejectedWrites, Lost: r.Lost, LostEarly: r.LostEarly,
		Probes: r.Probes, Availability: r.Availability, LongestGap: r.LongestOutage.Milliseconds(),
		LatencyP50: float64(r.LatencyP50.Microseconds()) / 1000, LatencyP99: float64(r.LatencyP99.Microseconds()) / 1000,
		Faults: r.Faults, MaxRecovery: r.MaxRecovery.Milliseconds(),
	})
}
