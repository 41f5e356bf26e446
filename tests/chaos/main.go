//go:build linux

// Command chaos runs the workload of "dlm verify" on replicated stores while it
// injects faults. Run it from the repository's root; see docs/chaos.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	_ "github.com/go-dlm/dlm/backends/consullock"
	_ "github.com/go-dlm/dlm/backends/etcdlock"
	_ "github.com/go-dlm/dlm/backends/kubelock/kubeurl"
	_ "github.com/go-dlm/dlm/backends/mysqllock"
	_ "github.com/go-dlm/dlm/backends/pglock"
	_ "github.com/go-dlm/dlm/backends/redislock"
	_ "github.com/go-dlm/dlm/backends/remotelock"
	_ "github.com/go-dlm/dlm/backends/sqlitelock"
	_ "github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/tests/chaos/deploy"
	"github.com/go-dlm/dlm/tests/chaos/fault"
	"github.com/go-dlm/dlm/tests/chaos/neighbor"
)

func main() {
	deploy.ResolveMySQLPrimary()
	verify.ServeIfClient(opener())
	neighbor.ServeIfNeighbor(opener())
	if err := execute(); err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		os.Exit(1)
	}
}

func execute() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if encoded := os.Getenv(jobVariable); encoded != "" {
		return runJob(ctx, encoded)
	}
	var (
		stores   = flag.String("b", "", "`stores`, separated by commas, each NAME or NAME:FAULT; or all, table or smoke")
		faults   = flag.String("fault", fault.Mixed, "`faults`; a+b runs both in one schedule, and a,b in separate runs")
		seed     = flag.Uint64("seed", 1, "seed of the schedule")
		duration = flag.Duration("duration", 10*time.Minute, "length of the schedule")
		jobs     = flag.Int("jobs", 4*runtime.NumCPU(), "most runs at a time")
		out      = flag.String("out", ".cache/chaos", "`directory` for results")
		plan     = flag.Bool("plan", false, "print the schedules and exit")
		table    = flag.String("table", "", "update the table in this Markdown `file` and exit")
	)
	flag.Parse()
	switch {
	case flag.NArg() > 0:
		return fmt.Errorf("unexpected argument %q", flag.Arg(0))
	case *jobs < 1:
		return errors.New("-jobs must be at least 1")
	case *table != "":
		return updateTable(*table, *out)
	}
	runs, err := planRuns(*stores, *faults, *seed, *duration)
	if err != nil {
		return err
	}
	if *plan {
		printSchedules(runs)
		return nil
	}
	return supervise(ctx, runs, *out, *jobs)
}

func printSchedules(runs []run) {
	for _, r := range runs {
		fmt.Println(r.command())
		for _, step := range r.steps {
			fmt.Printf("%7.1fs  %-18s %5.1fs\n", step.At.Seconds(), step.Name, step.Length.Seconds())
		}
	}
}
