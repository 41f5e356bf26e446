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
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/tests/servers"
)

// overloadCommand measures completed pairs against the number of callers, beside a
// process that holds locks.
const overloadCommand = "overload"

const (
	// overloadTTL is the TTL of the callers' locks.
	overloadTTL = 30 * time.Second
	// drainTimeout bounds the pairs that are in flight at the end of a step.
	drainTimeout = 30 * time.Second
)

// overloadStore starts a store that syncs as it does in the other workloads, and returns its URL.
type overloadStore struct {
	name, title string
	start       func(servers.TB) (url string)
}

var overloadStores = []overloadStore{
	{"raft", "Raft", func(tb servers.TB) string {
		nodes := servers.StartDLMCluster(tb, 3, servers.DLMConfig{Program: os.Getenv(serverVariable)})
		return "dlm://" + strings.Join(servers.DLMAddrs(nodes), ",")
	}},
	{"etcd", "etcd", func(tb servers.TB) string { return "etcd://" + startEtcd(tb)[""][0].addr }},
	{"redis", "Redis", func(tb servers.TB) string { return "redis://" + servers.StartRedis(tb, nil).Addr() }},
	{"postgres", "PostgreSQL", startPostgresWithSchema},
}

func startPostgresWithSchema(tb servers.TB) (url string) {
	url = postgresURL(startPostgres(tb)[""][0].addr, postgresDatabase)
	pool, err := pgxpool.New(context.Background(), url)
	if err != nil {
		tb.Fatalf("%v", err)
	}
	defer pool.Close()
	if err := pglock.CreateSchema(context.Background(), pool, nil); err != nil {
		tb.Fatalf("%v", err)
	}
	return url
}

// overloadSettings are the flags of overloadCommand.
type overloadSettings struct {
	stores  []overloadStore
	callers []int
	step    time.Duration
	holder  holderRequest
	page    string
}

func parseOverload(args []string, stderr io.Writer) (*overloadSettings, error) {
	set := new(overloadSettings)
	flags := flag.NewFlagSet("bench "+overloadCommand, flag.ContinueOnError)
	flags.SetOutput(stderr)
	names := flags.String("b", "raft,etcd,redis,postgres", "the stores")
	callers := flags.String("callers", "64,256,1000,2500,5000", "the callers of each step, in rising order")
	flags.DurationVar(&set.step, "step", 10*time.Second, "length of each step")
	flags.IntVar(&set.holder.Locks, "locks", 1000, "locks of the other process")
	flags.DurationVar(&set.holder.TTL, "ttl", 10*time.Second, "their TTL; only a step that is as long can show a loss")
	flags.StringVar(&set.page, "publish", "", "write the table into this Markdown `file`, and the plot to the directory images beside it")
	switch err := flags.Parse(args); {
	case errors.Is(err, flag.ErrHelp):
		return nil, err
	case err != nil:
		return nil, errUsage
	case flags.NArg() > 0 || set.step <= 0 || set.holder.Locks < 1 || set.holder.TTL <= 0:
		fmt.Fprintln(stderr, "bench: overload takes no arguments, at least one lock, and positive times")
		return nil, errUsage
	}
	if err := set.fill(*names, *callers); err != nil {
		fmt.Fprintln(stderr, "bench:", err)
		return nil, errUsage
	}
	return set, nil
}

func (set *overloadSettings) fill(names, callers string) error {
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(overloadStores, func(s overloadStore) bool { return s.name == name })
		if i < 0 {
			return fmt.Errorf("-b: there is no store %q", name)
		}
		set.stores = append(set.stores, overloadStores[i])
	}
	last := 0
	for text := range strings.SplitSeq(callers, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n <= last {
			return fmt.Errorf("-callers: %q is not a number above %d", text, last)
		}
		set.callers = append(set.callers, n)
		last = n
	}
	return nil
}

// measureOverload prints the stores that it has finished, even if a later one fails.
func measureOverload(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	set, err := parseOverload(args, stderr)
	if err != nil {
		return err
	}
	var curves []loadCurve
	defer func() { writeCurves(stdout, curves) }()
	for _, s := range set.stores {
		tb := processTB{log: stderr}
		err := tb.run(func() error {
			curve, err := set.measureCurve(ctx, &tb, s, stderr)
			if err == nil {
				curves = append(curves, curve)
			}
			return err
		})
		tb.end() // its servers must not disturb the next store
		if err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	if set.page == "" {
		return nil
	}
	return publishCurves(set.page, curves)
}

// measureCurve has the holder take new locks for each step, so that a loss has one cause.
func (set *overloadSettings) measureCurve(ctx context.Context, tb servers.TB, s overloadStore, stderr io.Writer) (loadCurve, error) {
	curve := loadCurve{store: s.title}
	url := s.start(tb)
	holder, err := startSubprocess[holderRequest, holderReply](ctx, tb, stderr, holderCommand, url)
	if err != nil {
		return curve, err
	}
	for _, callers := range set.callers {
		if _, err := holder.ask(set.holder); err != nil {
			return curve, err
		}
		point, err := offerLoad(ctx, url, callers, set.step)
		if err != nil {
			return curve, err
		}
		point.holder, err = holder.ask(holderRequest{})
		if err != nil {
			return curve, err
		}
		fmt.Fprintf(stderr, "%s, %d callers: %s pairs/s, %d locks lost\n", s.title, callers, show(point.rate), point.holder.Lost)
		if point.firstError != nil {
			fmt.Fprintf(stderr, "  %d pairs failed, the first with: %v\n", point.failed, point.firstError)
		}
		curve.points = append(curve.points, point)
	}
	return curve, nil
}

// offerLoad has callers of one manager acquire and release free keys for a time. The
// rate includes the pairs that finish after it, and the time that they take.
func offerLoad(ctx context.Context, url string, callers int, step time.Duration) (loadPoint, error) {
	point := loadPoint{callers: callers}
	m, err := dlmurl.Open(ctx, url, nil)
	if err != nil {
		return point, err
	}
	defer m.Close(ctx) // what cannot be released expires
	start := time.Now()
	draining, cancel := context.WithTimeout(ctx, step+drainTimeout)
	defer cancel()
	var (
		mu      sync.Mutex
		pairs   []time.Duration
		running sync.WaitGroup
	)
	for caller := range callers {
		running.Go(func() {
			for failures := 0; time.Since(start) < step && ctx.Err() == nil; {
				// A failed pair may leave its key held.
				key := fmt.Sprintf("load/%d/%d/%d", callers, caller, failures)
				began := time.Now()
				lock, err := m.TryLock(draining, key, overloadTTL)
				if err == nil {
					err = lock.Release(draining)
				}
				took := time.Since(began)
				mu.Lock()
				if err == nil {
					pairs = append(pairs, took)
				} else {
					failures++
					point.addFailure(err)
				}
				mu.Unlock()
			}
		})
	}
	running.Wait()
	point.rate = float64(len(pairs)) / time.Since(start).Seconds()
	point.pairP99 = percentile(pairs, 0.99)
	return point, ctx.Err()
}
