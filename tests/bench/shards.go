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
	"time"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/backends/remotelock"
	dlmdriver "github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

const (
	shardsCommand = "shards"
	// restWindow is how long requests are counted at rest. It covers three renewals.
	restWindow = 15 * time.Second
	// deployWaves is the number of steps in a rolling deploy, as with Kubernetes' default surge
	// of 25 %. deployOverlap is how long the new workers run before the old ones are stopped.
	deployWaves   = 4
	deployOverlap = time.Second
)

// backendOpener connects one worker to the store.
type backendOpener func(context.Context) (dlmdriver.Backend, error)

// shardStores start the servers of a store.
var shardStores = map[string]func(servers.TB) backendOpener{
	"redis": func(tb servers.TB) backendOpener {
		addr := servers.StartRedis(tb, nil).Addr()
		return func(context.Context) (dlmdriver.Backend, error) {
			client := newRedisClient(addr, poolSize)
			tb.Cleanup(func() { _ = client.Close() })
			return redislock.New(client, nil)
		}
	},
	"raft": func(tb servers.TB) backendOpener {
		var addrs []string
		for _, node := range servers.StartDLMCluster(tb, 3, servers.DLMConfig{Program: os.Getenv(serverVariable)}) {
			addrs = append(addrs, node.Addr())
		}
		return func(ctx context.Context) (dlmdriver.Backend, error) { return remotelock.New(ctx, addrs, nil) }
	},
}

// measureShards measures a shard group with default settings while its workers change.
func measureShards(ctx context.Context, args []string, tb servers.TB, stdout, stderr io.Writer) error {
	flags := flag.NewFlagSet(shardsCommand, flag.ContinueOnError)
	flags.SetOutput(stderr)
	store := flags.String("b", "redis", "the store: redis or raft")
	shards := flags.Int("shards", 1024, "shards in the group")
	workers := flags.Int("workers", 32, "members of the group, each with its own manager and connections")
	rounds := flags.Int("rounds", 3, "how often to go through all events")
	if err := flags.Parse(args); err != nil {
		return errors.Join(err, errUsage)
	}
	if shardStores[*store] == nil || *workers < deployWaves || *shards < *workers || *rounds < 1 || flags.NArg() > 0 {
		return errors.New("usage: bench shards [-b redis|raft] [-workers N] [-shards N] [-rounds N], with at least 4 workers and a shard for each")
	}
	return reportShards(ctx, stdout, shardStores[*store](tb), *shards, *workers, *rounds)
}

// reportShards prints the worst round of each figure.
func reportShards(ctx context.Context, out io.Writer, open backendOpener, shards, workers, rounds int) error {
	worst := make([]shardFigures, len(shardEvents))
	var atRest float64
	for round := range rounds {
		f := newShardFleet(open, fmt.Sprint("bench-", round), shards)
		figures, rate, err := measureShardRound(ctx, f, workers)
		if err := errors.Join(err, f.close()); err != nil {
			return err
		}
		atRest = max(atRest, rate)
		for i, g := range figures {
			w := &worst[i]
			*w = shardFigures{max(w.moves, g.moves), max(w.fewest, g.fewest), max(w.requests, g.requests), max(w.gap, g.gap), max(w.took, g.took)}
		}
	}
	var lines [][]string
	for i, w := range worst {
		lines = append(lines, []string{
			shardEvents[i].name, strconv.Itoa(w.moves), strconv.Itoa(w.fewest), show(millis(w.gap)), show(w.took.Seconds()), strconv.Itoa(w.requests),
		})
	}
	writeTable(out, []string{"event", "moves", "fewest possible", "longest without an owner, ms", "until balanced, s", "requests"}, lines)
	_, err := fmt.Fprintf(out, "\nAt rest: %s requests a second.\n", show(atRest))
	return err
}

// shardFigures describes one event, from its start until the group is balanced.
type shardFigures struct {
	moves, fewest, requests int
	gap, took               time.Duration
}

// shardEvents happen in this order. Each returns the fewest moves that could balance the group.
var shardEvents = []struct {
	name  string
	cause func(ctx context.Context, f *shardFleet, workers int) (fewest int, err error)
}{
	{"start", func(ctx context.Context, f *shardFleet, workers int) (int, error) {
		return f.shards, f.join(ctx, workers)
	}},
	{"join", func(ctx context.Context, f *shardFleet, workers int) (int, error) {
		return f.shards / (workers + 1), f.join(ctx, 1)
	}},
	{"leave", func(_ context.Context, f *shardFleet, _ int) (int, error) {
		share := f.share(f.workers[0])
		return share, f.leave(1)
	}},
	{"rolling deploy", func(ctx context.Context, f *shardFleet, _ int) (int, error) {
		for wave := range slices.Chunk(slices.Clone(f.workers), (len(f.workers)+deployWaves-1)/deployWaves) {
			if err := f.join(ctx, len(wave)); err != nil {
				return 0, err
			}
			time.Sleep(deployOverlap)
			if err := f.leave(len(wave)); err != nil {
				return 0, err
			}
		}
		return f.shards, nil
	}},
	{"crash", func(_ context.Context, f *shardFleet, _ int) (int, error) {
		share := f.share(f.workers[0])
		f.crash()
		return share, nil
	}},
}

// measureShardRound returns the figures of all events, and the requests a second after the start.
func measureShardRound(ctx context.Context, f *shardFleet, workers int) (all []shardFigures, atRest float64, err error) {
	for i, event := range shardEvents {
		began, requests := time.Now(), f.requests()
		fewest, err := event.cause(ctx, f, workers)
		if err == nil {
			err = f.awaitBalance(ctx)
		}
		if err != nil {
			return nil, 0, fmt.Errorf("%s: %w", event.name, err)
		}
		moves, gap := f.takeRecord()
		all = append(all, shardFigures{moves, fewest, f.requests() - requests, gap, time.Since(began)})
		if i == 0 {
			requests = f.requests()
			time.Sleep(restWindow)
			atRest = float64(f.requests()-requests) / restWindow.Seconds()
		}
	}
	return all, atRest, nil
}
