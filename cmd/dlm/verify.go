package main

import (
	"context"
	"errors"
	"os"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm/internal/verify"
)

func init() { registerCommand((*app).verifyCommand) }

const (
	maxVerifyClients = 16
	maxVerifyRate    = 1000
	maxVerifyPrefix  = 400
	// maxVerifyCalls bounds the history, which is kept in memory.
	maxVerifyCalls = 200_000
)

const verifyHelp = `Run a lock workload on the store and check its history for two holders, falling
tokens, stale writes, leftovers and failure to recover.

Client processes contend for a few locks, a pool and shards under a random prefix.
verify touches no other keys and injects no faults: run it during a failover drill.
Ctrl-C ends the run early, releases the locks and prints the verdict.

The exit code is 0 for a pass, 80 for a violation and 81 for an unknown result.`

type verifyOptions struct {
	cfg                    verify.Config
	duration               time.Duration
	report, history, check string
	asJSON, quiet          bool
}

func (a *app) verifyCommand() *cobra.Command {
	var o verifyOptions
	cmd := &cobra.Command{
		Use:   "verify",
		Short: "Test the store's lock guarantees under load",
		Long:  verifyHelp,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := o.validate(cmd.Flags()); err != nil {
				return err
			}
			return a.verify(cmd.Context(), &o)
		},
	}
	f := cmd.Flags()
	durationVar(f, &o.duration, "duration", "", 30*time.Second, "length of the run")
	durationVar(f, &o.cfg.TTL, "ttl", "", verify.DefaultTTL, "TTL of the locks")
	f.IntVar(&o.cfg.Clients, "clients", verify.DefaultClients, "`number` of client processes")
	f.Float64Var(&o.cfg.Rate, "rate", verify.DefaultRate, "contended acquisitions per second, at most `N`")
	f.StringVar(&o.cfg.Prefix, "prefix", verify.DefaultPrefix, "`text` that begins every key")
	f.StringVar(&o.report, "report", "", "write an HTML timeline to `file`")
	f.StringVar(&o.history, "history", "", "save the history to `file`")
	f.StringVar(&o.check, "check", "", "check the history in `file`; use no store")
	f.BoolVar(&o.asJSON, "json", false, "print JSON")
	f.BoolVarP(&o.quiet, "quiet", "q", false, "hide progress")
	return cmd
}

func (o *verifyOptions) validate(flags *pflag.FlagSet) error {
	for _, name := range []string{"check", "report", "history", "prefix"} {
		if f := flags.Lookup(name); f.Changed && f.Value.String() == "" {
			return usageError("--%s is empty", name)
		}
	}
	for _, name := range []string{"duration", "ttl", "clients", "rate", "prefix", "history"} {
		if o.check != "" && flags.Changed(name) {
			return usageError("--%s cannot be used with --check", name)
		}
	}
	switch c := o.cfg; {
	case o.duration < time.Second || o.duration > time.Hour:
		return usageError("--duration is %v, must be between 1s and 1h", o.duration)
	case c.TTL < time.Second || c.TTL > 5*time.Minute:
		return usageError("--ttl is %v, must be between 1s and 5m", c.TTL)
	case c.Clients < 2 || c.Clients > maxVerifyClients:
		return usageError("--clients is %d, must be between 2 and %d", c.Clients, maxVerifyClients)
	case !(c.Rate >= float64(c.Clients) && c.Rate <= maxVerifyRate): // also rejects NaN
		return usageError("--rate is %v, must be between %d (one per client) and %d", c.Rate, c.Clients, maxVerifyRate)
	case c.Rate*o.duration.Seconds() > maxVerifyCalls:
		return usageError("--rate times --duration exceeds %d acquisitions; lower one of them", maxVerifyCalls)
	case len(c.Prefix) > maxVerifyPrefix || !utf8.ValidString(c.Prefix):
		return usageError("--prefix must be UTF-8 of at most %d bytes", maxVerifyPrefix)
	}
	return nil
}

func (a *app) verify(ctx context.Context, o *verifyOptions) error {
	if err := o.checkFiles(); err != nil {
		return err
	}
	if o.check != "" {
		history, err := readHistory(o.check)
		if err != nil {
			return usageError("--check: %w", err)
		}
		return a.reportVerdict(o, history, nil)
	}
	var history verify.History
	err := interruptible(ctx, func(ctx context.Context) (err error) {
		history, err = a.runWorkload(ctx, o)
		return err
	})
	if history == nil {
		return err
	}
	return a.reportVerdict(o, history, err)
}

func readHistory(path string) (verify.History, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return verify.ReadHistory(f)
}

// reportVerdict checks a history and writes all outputs. A violation decides the
// exit code even if the run was interrupted or an output failed.
func (a *app) reportVerdict(o *verifyOptions, history verify.History, interrupted error) error {
	saveErr := writeFile(o.history, history.Write)
	result := verify.Check(history)
	wanted := result.Verdict == verify.Fail || result.Verdict == verify.Unknown && interrupted == nil
	if saveErr != nil || wanted && o.history == "" && o.check == "" {
		path, err := history.SaveTemp()
		if err == nil {
			a.say("the history is in %s; --check reads it", path)
		}
		saveErr = errors.Join(saveErr, err)
	}
	err := errors.Join(saveErr, writeFile(o.report, result.WriteHTML), a.printVerdict(result, o.asJSON))
	if err != nil {
		a.say("%v", err)
	}
	switch {
	case result.Verdict == verify.Fail:
		return exitWith(exitViolation, "verify found a violation")
	case err != nil:
		return &exitError{code: exitCannotWrite}
	case interrupted == nil && result.Verdict != verify.Pass:
		return exitWith(exitInconclusive, "verify found no violation, but could not complete every check")
	}
	return interrupted
}
