package main

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/runner"
	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
)

const runHelp = `Wait for the lock on KEY, run COMMAND, and release the lock when COMMAND and all
its descendants have exited. dlm renews the lock and forwards signals. If it
cannot renew the lock, it stops COMMAND before the lock expires.

To run a cron job on only one of several hosts, use --min-hold. It implies
--no-wait unless --wait is given. With --takeover instead, the other hosts stand
by, and one runs the job again if its host dies: it runs at least once.

COMMAND gets DLM_KEY, DLM_TOKEN (the fencing token) and DLM_DEADLINE in its
environment. The exit code is COMMAND's, or 75 if the lock is held; see dlm help
exit-codes. A time is a number of seconds or a duration such as 500ms, 10m or
1d. DLM_TTL, DLM_WAIT and DLM_GRACE set the defaults of those flags.`

// runOptions are the flags of dlm run. A zero duration means that it is not set.
type runOptions struct {
	lockOptions
	sharingOptions
	grace, minHold, maxHold time.Duration
	script                  string
	leaveRunning            bool
}

func (a *app) runCommand() *cobra.Command {
	var opts runOptions
	cmd := &cobra.Command{
		Use:     "run [flags] KEY [--] COMMAND [ARGS...]",
		Aliases: []string{"lock"},
		Short:   "Run a command under a lock",
		Long:    runHelp,
		Example: `  dlm run -w 10m deploy -- make deploy
  dlm run -n backup -c 'pg_dump app | gzip > app.sql.gz'
  dlm run -q -E 0 --min-hold 5m --max-hold 1h nightly ./report.sh
  dlm run -q -E 0 --takeover 1h backup ./backup.sh
  dlm run --any 0,1,2,3 gpus -c 'CUDA_VISIBLE_DEVICES=$DLM_ITEM ./train'
  dlm run --shards 16 orders -c './consume --partition $DLM_SHARD'`,
		DisableFlagsInUseLine: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			key, argv, err := opts.splitArgs(a, args)
			if err != nil {
				return err
			}
			if err := opts.resolve(a); err != nil {
				return err
			}
			env, err := a.runnerEnv(&opts.lockOptions, key)
			if err != nil {
				return err
			}
			err = runner.Run(cmd.Context(), env, opts.lock(key), opts.command(a, argv))
			return opts.exit(err)
		},
	}
	f := cmd.Flags()
	f.SetInterspersed(false)
	opts.lockOptions.define(f)
	f.StringVarP(&opts.script, "command", "c", "", "run this `text` with $SHELL -c")
	f.BoolVarP(&opts.leaveRunning, "close", "o", false, "when COMMAND exits, release the lock and leave\nits descendants running, such as a daemon")
	durationVar(f, &opts.minHold, "min-hold", "", 0, "keep the lock at least this long")
	durationVar(f, &opts.maxHold, "max-hold", "", 0, "stop COMMAND after this long and exit with 124")
	durationVar(f, &opts.grace, "grace", "", 0, "send SIGTERM this long before the lock expires\n(default: a third of the TTL, at most 10s)")
	opts.sharingOptions.define(f)
	return cmd
}

// splitArgs separates the key from the command. Flag parsing stopped at the key,
// so the flags between the two are parsed here.
func (o *runOptions) splitArgs(a *app, args []string) (key string, argv []string, err error) {
	if len(args) == 0 || o.flags.ArgsLenAtDash() == 0 {
		return "", nil, usageError("missing KEY; write dlm run KEY -- COMMAND")
	}
	if key, argv = args[0], args[1:]; len(argv) > 0 {
		if err := o.flags.Parse(argv); err != nil {
			return "", nil, a.syntaxError(err, "dlm run")
		}
		argv = o.flags.Args()
	}
	help, _ := o.flags.GetBool("help")
	switch script := o.flags.Changed("command"); {
	case help:
		err = pflag.ErrHelp
	case script && len(argv) > 0:
		err = usageError("-c takes one argument and replaces COMMAND; put the whole command in quotes")
	case script:
		shell, _ := a.LookupEnv("SHELL")
		argv = []string{cmp.Or(shell, "/bin/sh"), "-c", o.script}
	case len(argv) == 0:
		err = usageError("missing COMMAND; write dlm run KEY -- COMMAND")
	case o.flags.ArgsLenAtDash() < 0:
		err = checkUnambiguous(argv)
	}
	return key, argv, err
}

// checkUnambiguous rejects a command without a leading -- if part of it may be
// meant for dlm. Passing such a flag on would silently take the wrong lock.
func checkUnambiguous(argv []string) error {
	if slices.Contains(argv, "--") {
		return usageError("there must be one KEY before --; if COMMAND has a -- of its own, put another right after KEY")
	}
	ours := []string{"--backend", "--no-wait", "--min-hold", "--max-hold", "--slots", "--ttl"}
	for _, arg := range argv {
		if name, _, _ := strings.Cut(arg, "="); slices.Contains(ours, name) {
			return usageError("%s follows COMMAND; move it before KEY if it is for dlm, or else put -- before COMMAND", name)
		}
	}
	return nil
}

func (o *runOptions) resolve(a *app) error {
	if err := o.resolveSharing(a); err != nil {
		return err
	}
	if o.minHold > 0 && !o.flags.Changed("wait") && !o.flags.Changed("no-wait") {
		o.acq.NoWait = true // a host that waited would run the job again
	}
	if err := cmp.Or(o.lockOptions.resolve(a), o.positiveDuration(a, "grace", "DLM_GRACE", &o.grace)); err != nil {
		return err
	}
	switch lead := stop.NewPolicy(o.ttl, o.grace).Lead; {
	case o.grace > 0 && (o.grace <= lead || o.grace > o.ttl/2):
		return usageError("the grace period is %v, must be above %v (when SIGKILL is sent) and at most %v (half the TTL)",
			o.grace, lead, o.ttl/2)
	case min(o.minHold, o.maxHold) < 0 || max(o.minHold, o.maxHold) > dlm.MaxTTL:
		return usageError("--min-hold and --max-hold must be between 0 and %v", dlm.MaxTTL)
	case o.maxHold > 0 && o.minHold > o.maxHold:
		return usageError("--min-hold is %v, must not exceed --max-hold, %v", o.minHold, o.maxHold)
	case o.minHold > 0 && o.acq.Shared:
		return usageError("--min-hold cannot be combined with --shared, which lets every host run the job")
	}
	return nil
}
