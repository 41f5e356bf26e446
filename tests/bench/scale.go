package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/tests/servers"
)

// scaleCommand measures one Raft cluster whose many clients hold and renew many locks.
const scaleCommand = "scale"

// clientsPerProcess keeps a process below a limit of 8,192 open files. A client
// connects to all three nodes while it selects one.
const clientsPerProcess = 2500

// scaleSettings are the flags of scaleCommand.
type scaleSettings struct {
	clients, locks int
	ttl, timeout   time.Duration
	hold           time.Duration
}

func parseScale(args []string, stderr io.Writer) (*scaleSettings, error) {
	set := new(scaleSettings)
	flags := flag.NewFlagSet("bench "+scaleCommand, flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.IntVar(&set.clients, "clients", 10_000, "managers, each with its own connection")
	flags.IntVar(&set.locks, "locks", 1_000_000, "locks of all clients together")
	flags.DurationVar(&set.ttl, "ttl", 2*time.Minute, "TTL of the locks; they are renewed after a third of it")
	flags.DurationVar(&set.timeout, "timeout", 0, "the clients' timeout, instead of their default")
	flags.DurationVar(&set.hold, "hold", 20*time.Second, "length of the phase in which the clients only renew")
	switch err := flags.Parse(args); {
	case errors.Is(err, flag.ErrHelp):
		return nil, err
	case err != nil:
		return nil, errUsage
	case flags.NArg() > 0 || set.clients < 1 || set.locks < set.clients || set.ttl <= 0 || set.timeout < 0 || set.hold <= 0:
		fmt.Fprintln(stderr, "bench: scale takes no arguments, at least one client, at least one lock for each, and positive times")
		return nil, errUsage
	}
	return set, nil
}

// scaleRun is the measurement of one cluster.
type scaleRun struct {
	*scaleSettings
	tb        servers.TB
	nodes     []*servers.DLM
	processes []*subprocess[scaleRequest, scaleReply]
	canary    *canary
	snapshots snapshotLog
	killed    *servers.DLM
	phases    []phaseFigures
	totals    [][]string
}

// measureScale prints the phases that it has finished, even if a later one fails.
func measureScale(ctx context.Context, args []string, tb servers.TB, stdout, stderr io.Writer) error {
	set, err := parseScale(args, stderr)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := &scaleRun{scaleSettings: set, tb: tb}
	if err := r.start(ctx, stderr); err != nil {
		return err
	}
	defer r.canary.stop()
	defer r.print(stdout)
	var progress sync.WaitGroup
	defer progress.Wait()
	defer cancel()
	progress.Go(func() { logProgress(ctx, servers.DLMAddrs(r.nodes), stderr) })
	for _, phase := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"Connect", r.order(connectClients)},
		{"Acquire", r.order(acquireLocks)},
		{"Hold", func(ctx context.Context) error { return task.Sleep(ctx, r.hold) }},
		{"Backup", r.backUp},
		{"Failover", r.failOver},
		{"Restart", r.restart},
	} {
		figures, err := r.measurePhase(ctx, phase.name, phase.run)
		if err != nil {
			return fmt.Errorf("%s: %w", phase.name, err)
		}
		r.phases = append(r.phases, figures)
		fmt.Fprintln(stderr, figures.line(r.ttl))
		for text, n := range figures.clients.Errors {
			fmt.Fprintf(stderr, "  about %d x %s\n", n*errorSampling, text)
		}
	}
	return r.countLocks(ctx)
}

func (r *scaleRun) start(ctx context.Context, stderr io.Writer) (err error) {
	// All clients are anonymous, so they share one quota. The canary's locks count too.
	limit := strconv.Itoa(2*r.locks + 1000)
	r.nodes = servers.StartDLMCluster(r.tb, 3, servers.DLMConfig{
		Program: os.Getenv(serverVariable), Args: []string{"--max-locks", limit, "--total-max-locks", limit},
	})
	for range (r.clients + clientsPerProcess - 1) / clientsPerProcess {
		p, err := startSubprocess[scaleRequest, scaleReply](ctx, r.tb, stderr, scaleClientCommand)
		if err != nil {
			return err
		}
		r.processes = append(r.processes, p)
	}
	r.canary, err = startCanary(ctx, servers.DLMAddrs(r.nodes), r.snapshots.observer(r.nodes))
	return err
}

// logProgress shows whether a long phase still advances.
func logProgress(ctx context.Context, addrs []string, to io.Writer) {
	for start := time.Now(); task.Sleep(ctx, 10*time.Second) == nil; {
		for _, addr := range addrs {
			if locks, err := readGauge(ctx, addr, "dlm_raft_locks"); err == nil { // one node is down for a time
				fmt.Fprintf(to, "%.0f s: %.0f locks\n", time.Since(start).Seconds(), locks)
				break
			}
		}
	}
}

// ask has all client processes do something, and sums up their replies.
func (r *scaleRun) ask(action scaleAction) (sum scaleReply, err error) {
	count := len(r.processes)
	replies := make([]scaleReply, count)
	err = each(count, count, func(i int) (err error) {
		replies[i], err = r.processes[i].ask(scaleRequest{
			Action: action, Addrs: servers.DLMAddrs(r.nodes), TTL: r.ttl, Timeout: r.timeout,
			Clients: share(r.clients, i, count), AllClients: r.clients, AllLocks: r.locks,
		})
		return err
	})
	for _, reply := range replies {
		sum.add(reply)
	}
	return sum, err
}

func (r *scaleRun) order(action scaleAction) func(context.Context) error {
	return func(context.Context) error {
		_, err := r.ask(action)
		return err
	}
}

func (r *scaleRun) leader() *servers.DLM { return r.nodes[servers.DLMLeader(r.tb, r.nodes)] }

func (r *scaleRun) note(figure string, value float64) {
	r.totals = append(r.totals, []string{figure, show(value)})
}

// backUp downloads a snapshot from the leader.
func (r *scaleRun) backUp(ctx context.Context) error {
	b, err := remotelock.New(ctx, []string{r.leader().Addr()}, &remotelock.Options{Timeout: time.Minute})
	if err != nil {
		return err
	}
	defer b.Close()
	return b.Cluster(ctx, func(c dlmv1connect.ClusterServiceClient) error {
		stream, err := c.Snapshot(ctx, &dlmv1.SnapshotRequest{})
		if err != nil {
			return err
		}
		size := 0
		for stream.Receive() {
			size += len(stream.Msg().Data)
		}
		r.note("Backup, MiB", float64(size)/(1<<20))
		return errors.Join(stream.Err(), stream.Close())
	})
}

// failOver kills the leader, and waits until every lock has been renewed or lost.
func (r *scaleRun) failOver(ctx context.Context) error {
	r.killed = r.leader()
	start := time.Now()
	r.killed.Kill()
	if err := r.canary.pair(ctx, "canary/failover"); err != nil {
		return err
	}
	r.note("From the leader's SIGKILL to the next grant and release, s", time.Since(start).Seconds())
	return r.order(awaitRenewals)(ctx)
}

// restart waits until the killed node has caught up.
func (r *scaleRun) restart(context.Context) error {
	r.killed.Start()
	servers.Until(r.tb, "the restarted node is ready", func() bool { return r.killed.Ready() == nil })
	return nil
}

// countLocks compares the clients' view with that of the cluster.
func (r *scaleRun) countLocks(ctx context.Context) error {
	r.canary.stop()
	held := r.locks
	for _, p := range r.phases {
		held -= p.clients.Lost
	}
	stored, err := readGauge(ctx, r.leader().Addr(), "dlm_raft_locks")
	r.note("Lost locks", float64(r.locks-held))
	r.note("Locks at the end, as the clients see them", float64(held))
	r.note("Locks at the end, in the cluster", stored)
	return err
}

func (r *scaleRun) print(to io.Writer) {
	var lines [][]string
	for _, p := range r.phases {
		lines = append(lines, p.line(r.ttl))
	}
	writeTable(to, phaseHeads, lines)
	fmt.Fprintln(to)
	writeTable(to, []string{"Figure", "Value"}, slices.Concat(r.totals, r.snapshots.lines()))
}

// span is the numbers from From up to, but not including, To.
type span struct{ From, To int }

// share returns the i-th of n nearly equal parts of the numbers below total.
func share(total, i, n int) span { return span{total * i / n, total * (i + 1) / n} }

func (s span) size() int { return s.To - s.From }
