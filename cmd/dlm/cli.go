package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm/clockskew"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/runner"
	"github.com/go-dlm/dlm/internal/setting/settingflag"
)

// Main is the command. Its fields are what it uses of its surroundings, except
// for `dlm run`, which gives the process's own standard input and outputs to
// the command that it runs.
type Main struct {
	Out, Err  io.Writer
	LookupEnv func(name string) (string, bool)

	clockOptions *clockskew.Options // of doctor --ntp; nil except in tests
	system       runner.System      // nil except in tests
}

// NewMain returns the command as the shell sees it.
func NewMain() *Main {
	return &Main{Out: os.Stdout, Err: os.Stderr, LookupEnv: os.LookupEnv}
}

// Run carries out one command line and returns the exit code.
func (m *Main) Run(ctx context.Context, args []string) int {
	a := &app{Main: m, args: args}
	root := a.root()
	root.SetArgs(append([]string{}, args...)) // nil would mean os.Args
	root.SetOut(redactingWriter{a, m.Out})
	root.SetErr(redactingWriter{a, m.Err})
	err := root.ExecuteContext(ctx)
	if err == nil {
		return 0
	}
	var exit *exitError
	if !errors.As(err, &exit) {
		// Whatever is not ours is cobra's, about the command line.
		exit = a.syntaxError(err, "dlm")
	}
	if exit.err != nil {
		a.say("%v", exit.err)
	}
	return exit.code
}

// app is one run of [Main].
type app struct {
	*Main
	args           []string       // the command line
	globals        *pflag.FlagSet // the flags of all commands
	backend        string
	journalURL     string
	connectTimeout time.Duration
	handleTTL      time.Duration // of the lock that acquire or extend leaves to its caller
	mu             sync.Mutex    // serializes writes to Err
}

// commands build the subcommands.
var commands = []func(*app) *cobra.Command{
	(*app).runCommand, (*app).lsCommand, (*app).getCommand, (*app).releaseCommand, (*app).watchCommand,
	(*app).doctorCommand, (*app).versionCommand,
}

// registerCommand adds a subcommand. Call it from an init function.
func registerCommand(build func(*app) *cobra.Command) { commands = append(commands, build) }

// rootHelp keeps dlm --help within 24 lines of 80 columns.
const rootHelp = `Usage: dlm COMMAND [flags]          Example: dlm run backup -- ./backup.sh
{{range .Commands}}{{if .IsAvailableCommand}}
  {{rpad .Name 11}} {{.Short}}{{end}}{{end}}
{{.PersistentFlags.FlagUsages}}More: dlm COMMAND --help, dlm help urls, dlm help exit-codes
`

func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use:           "dlm",
		Short:         "Distributed locks for commands and scripts",
		Long:          "dlm runs commands under distributed locks and shows their holders and waiters.",
		Version:       version().String(),
		SilenceErrors: true,
		SilenceUsage:  true,
		Args:          cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return usageError("missing command; see dlm --help")
		},
	}
	root.PersistentPreRunE = a.expandPaths
	root.SetVersionTemplate("{{.Version}}\n")
	root.SetHelpTemplate("{{if .HasParent}}" + root.HelpTemplate() + "{{else}}" + rootHelp + "{{end}}")
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error { return a.syntaxError(err, cmd.CommandPath()) })
	a.globals = root.PersistentFlags()
	a.globals.StringVar(&a.backend, "backend", "", "store `URL` (default $DLM_BACKEND or per-user file)")
	a.globals.StringVar(&a.journalURL, "journal", "", "`URL` of the history, or off (default $DLM_JOURNAL)")
	durationVar(a.globals, &a.connectTimeout, "connect-timeout", "", defaultConnectTimeout, "limit for the store to respond")
	for _, build := range commands {
		root.AddCommand(build(a))
	}
	normalizeFlags(root)
	root.AddCommand(urlsTopic(), &cobra.Command{Use: "exit-codes", Short: "Exit codes", Long: exitHelp})
	return root
}

// normalizeFlags applies [settingflag.Normalize] to the flags of a command and its subcommands.
func normalizeFlags(cmd *cobra.Command) {
	cmd.Flags().VisitAll(settingflag.Normalize)
	cmd.PersistentFlags().VisitAll(settingflag.Normalize)
	for _, sub := range cmd.Commands() {
		normalizeFlags(sub)
	}
}

// say writes a message to standard error.
func (a *app) say(format string, args ...any) { a.writeErr(a.message(format, args...) + "\n") }

// message formats one line that has no secrets and no control characters.
func (a *app) message(format string, args ...any) string {
	text := a.redact(fmt.Sprintf(format, args...))
	return "dlm: " + display.Printable(strings.NewReplacer("\n\t", " ", "\n", "; ", "\t", " ").Replace(text))
}

func (a *app) writeErr(text string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	fmt.Fprint(a.Err, text)
}

// console describes standard error for a [display.Messenger].
func (a *app) console() display.Console {
	term, _ := a.LookupEnv("TERM")
	return display.Console{Format: a.message, Write: a.writeErr, Redraw: a.Err == os.Stderr && term != "dumb"}
}
