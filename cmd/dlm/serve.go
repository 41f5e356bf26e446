//go:build !no_serve

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/daemon"
)

func init() { registerCommand((*app).serveCommand) }

func (a *app) serveCommand() *cobra.Command {
	var check bool
	cfg := daemon.NewConfig()
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run a lock server with a gRPC and HTTP API",
		Long: `Run a lock server. Without flags it is one durable node on loopback.

Each flag is also a variable (--max-ttl is DLM_SERVE_MAX_TTL) and a key in the
--config file (max-ttl). Flags override variables, which override the file.

The clients file and the certificates are reloaded when they change, and at once
on SIGHUP. SIGTERM drains the node.
The exit code is 78 for invalid settings and 69 if the server fails.`,
		Example: `  dlm serve &
  dlm --backend dlm://127.0.0.1 run backup -- ./backup.sh`,
		Args:             cobra.NoArgs,
		PersistentPreRun: func(*cobra.Command, []string) {}, // Load expands the paths
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cmd.Flags().Changed("backend") {
				return usageError("dlm serve takes --store, not --backend")
			}
			if err := cfg.Load(a.LookupEnv); err != nil {
				return a.invalidSettings(err)
			}
			if !check {
				return runServer(cmd.Context(), func(ctx context.Context, reload <-chan os.Signal) error {
					return daemon.Run(ctx, cfg, a.Err, reload)
				})
			}
			if err := cfg.CheckData(); err != nil {
				return a.invalidSettings(err)
			}
			for _, line := range cfg.Summary() {
				fmt.Fprintln(a.Out, display.Printable(line))
			}
			for _, warning := range cfg.Warnings() {
				a.say("warning: %s", warning)
			}
			a.say("the settings are valid")
			return nil
		},
	}
	cmd.Flags().SortFlags = false
	cmd.Flags().BoolVar(&check, "check", false, "validate and print the settings, then exit")
	cmd.Flags().AddFlagSet(cfg.Flags)
	return cmd
}

// invalidSettings prints each line of err as a message.
func (a *app) invalidSettings(err error) error {
	for problem := range strings.SplitSeq(err.Error(), "\n") {
		a.say("%s", problem)
	}
	return &exitError{code: exitUnfit}
}

// runServer connects a server to the signals, and maps its error to an exit code.
func runServer(ctx context.Context, run func(ctx context.Context, reload <-chan os.Signal) error) error {
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	reload := make(chan os.Signal, 1)
	signal.Notify(reload, syscall.SIGHUP)
	defer signal.Stop(reload)
	switch err := run(ctx, reload); {
	case errors.As(err, new(daemon.SettingError)):
		return exitWith(exitUnfit, "%w", err)
	case err != nil:
		return exitWith(exitStore, "%w", err)
	}
	return nil
}
