package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/kubelock"
	"github.com/go-dlm/dlm/tests/servers"
)

const (
	electionCommand = "election"
	electionNodes   = 3
	// electionPhase covers a renewal interval, so that a random part of it meets every phase.
	electionPhase = 5 * time.Second
)

// candidate is one node of an election on Kubernetes.
type candidate struct {
	client                  *http.Client
	server, namespace, name string
	elected                 func()
}

// elections campaign with default settings until ctx ends, and then resign.
var elections = map[string]func(context.Context, candidate) error{"dlm": campaignWithDLM}

func campaignWithDLM(ctx context.Context, c candidate) error {
	m, err := kubelock.NewLockManager(c.client, c.server, nil, &kubelock.Options{Namespace: c.namespace})
	if err != nil {
		return err
	}
	defer m.Close(ctx)
	e, err := dlm.NewLeaderElection(m, "leader", c.name, nil)
	if err != nil {
		return err
	}
	return e.Run(ctx, &dlm.ElectionCallbacks{OnElected: func(ctx context.Context, _ int64) {
		c.elected()
		<-ctx.Done()
	}})
}

// measureElections runs all rounds at the same time, each in a namespace of its own.
func measureElections(ctx context.Context, args []string, tb servers.TB, stdout, stderr io.Writer) error {
	flags := flag.NewFlagSet(electionCommand, flag.ContinueOnError)
	flags.SetOutput(stderr)
	rounds := flags.Int("rounds", 9, "elections of each library")
	window := flags.Duration("window", time.Minute, "how long to count requests")
	if err := flags.Parse(args); err != nil {
		return errors.Join(err, errUsage)
	}
	if *rounds < 1 || *window <= 0 || flags.NArg() > 0 {
		return errors.New("usage: bench election [-rounds N] [-window DURATION], both above zero")
	}
	if len(elections) == 1 {
		fmt.Fprintln(stderr, "bench: build with -tags clientgo to compare with client-go")
	}
	server, names := servers.StartKubernetes(tb), slices.Sorted(maps.Keys(elections))
	var runs []*electionRun
	for _, name := range names {
		for range *rounds {
			n := server.NewNamespace(tb)
			runs = append(runs, &electionRun{campaign: elections[name], ns: n, token: n.NewUser("app", servers.KubeVerbs...).Token})
		}
	}
	group, ctx := errgroup.WithContext(ctx)
	for _, r := range runs {
		group.Go(func() error { return r.measure(ctx, *window) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	heads := []string{"row", "failover after a crash, s", "hand-over after a release, ms", "requests/min", "writes/min"}
	var lines [][]string
	for i, name := range names {
		line := []string{name}
		for column := range heads[1:] {
			var values []float64
			for _, r := range runs[i**rounds:][:*rounds] {
				values = append(values, r.figures[column])
			}
			line = append(line, show(median(values))+" ("+showRange(values)+")")
		}
		lines = append(lines, line)
	}
	fmt.Fprintf(stdout, "%d nodes, a lease of 15 s; medians and ranges of %d rounds\n\n", electionNodes, *rounds)
	writeTable(stdout, heads, lines)
	return nil
}

// electionRun is one election.
type electionRun struct {
	campaign func(context.Context, candidate) error
	ns       *servers.KubeNamespace
	token    string

	nodes            sync.WaitGroup
	leaders          chan *electionNode
	requests, writes atomic.Int64
	figures          []float64 // in the order of the table's columns
}

// electionNode is a candidate's connection.
type electionNode struct {
	run       *electionRun
	transport *http.Transport
	resign    context.CancelFunc
	crashed   atomic.Bool // it sends no more requests
}

func (n *electionNode) RoundTrip(req *http.Request) (*http.Response, error) {
	if n.crashed.Load() {
		return nil, errors.New("the node has crashed")
	}
	if n.run.requests.Add(1); req.Method != http.MethodGet {
		n.run.writes.Add(1)
	}
	req = req.Clone(req.Context())
	req.Header.Set("Authorization", "Bearer "+n.run.token)
	return n.transport.RoundTrip(req)
}

func (r *electionRun) startNode(ctx context.Context, fail context.CancelCauseFunc, id int) {
	ctx, resign := context.WithCancel(ctx)
	n := &electionNode{run: r, resign: resign, transport: &http.Transport{TLSClientConfig: r.ns.TLSConfig(), ForceAttemptHTTP2: true}}
	r.nodes.Go(func() {
		defer n.transport.CloseIdleConnections()
		err := r.campaign(ctx, candidate{&http.Client{Transport: n}, r.ns.URL(), r.ns.Name, strconv.Itoa(id), func() {
			select {
			case r.leaders <- n:
			case <-ctx.Done():
			}
		}})
		if ctx.Err() == nil && !n.crashed.Load() {
			fail(errors.Join(errors.New("a node left the election"), err))
		}
	})
}

func (r *electionRun) measure(ctx context.Context, window time.Duration) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer r.nodes.Wait()
	defer fail(nil)
	defer time.AfterFunc(window+2*time.Minute, func() { fail(errors.New("no leader was elected")) }).Stop()
	r.leaders = make(chan *electionNode)
	stayLeader := func(d time.Duration) {
		select {
		case <-time.After(d):
		case <-r.leaders:
			fail(errors.New("the leader changed without a cause"))
		case <-ctx.Done():
		}
	}
	leader := &electionNode{resign: func() {}} // until there is one
	timeNextLeader := func(cause func()) time.Duration {
		start := time.Now()
		cause()
		select {
		case leader = <-r.leaders:
		case <-ctx.Done():
		}
		return time.Since(start)
	}
	timeNextLeader(func() {
		for id := range electionNodes {
			r.startNode(ctx, fail, id)
		}
	})
	stayLeader(electionPhase + rand.N(electionPhase))
	requests, writes := r.requests.Load(), r.writes.Load()
	stayLeader(window)
	requests, writes = r.requests.Load()-requests, r.writes.Load()-writes

	handOver := timeNextLeader(leader.resign)
	r.startNode(ctx, fail, electionNodes)
	stayLeader(electionPhase + rand.N(electionPhase))
	failover := timeNextLeader(func() { leader.crashed.Store(true) })
	r.figures = []float64{failover.Seconds(), millis(handOver), float64(requests) / window.Minutes(), float64(writes) / window.Minutes()}
	return context.Cause(ctx)
}
