package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

const newKeysCommand = "newkeys"

const (
	// newKeysDelay is added to each direction.
	newKeysDelay = 5 * time.Millisecond
	// newKeysLimit is the default timeout of a call to the store.
	newKeysLimit = 5 * time.Second
)

// distantStores start the stores on which all new keys write one record. Each returns a URL
// that leads through distant.
var distantStores = map[string]func(servers.TB) string{
	"mysql": func(tb servers.TB) string {
		s := servers.StartMySQL(tb, servers.OnDisk)
		return "mysql://root@" + distant(tb, s.Addr()) + "/test?create_schema=true"
	},
	"kubernetes": func(tb servers.TB) string {
		s := servers.StartKubernetes(tb)
		return s.NewNamespace(tb).NewUser("app", servers.KubeVerbs...).StoreURL(distant(tb, s.Addr()))
	},
}

// distant returns the address of a proxy that delays the traffic to a server.
func distant(tb servers.TB, addr string) string {
	p := servers.StartProxy(tb, addr)
	p.Delay(servers.Up, newKeysDelay)
	p.Delay(servers.Down, newKeysDelay)
	return p.Addr()
}

// measureNewKeys starts many "dlm run" at once, each for a new key on a store that is 10 ms
// away. It prints how long they took to get their locks, for each of several builds in turn.
func measureNewKeys(ctx context.Context, args []string, tb servers.TB, stdout, stderr io.Writer) error {
	flags := flag.NewFlagSet("bench newkeys PROGRAM...", flag.ContinueOnError)
	flags.SetOutput(stderr)
	store := flags.String("b", "mysql", "the store: mysql or kubernetes")
	processes := flags.Int("processes", 100, "processes in a round")
	rounds := flags.Int("rounds", 2, "rounds of each program")
	err := flags.Parse(args)
	if errors.Is(err, flag.ErrHelp) {
		return err
	}
	if err != nil || distantStores[*store] == nil || flags.NArg() == 0 || *processes < 1 || *rounds < 1 {
		fmt.Fprintln(stderr, "bench: newkeys needs mysql or kubernetes, the path of a dlm command, and at least one process and round")
		return errUsage
	}
	home, err := os.MkdirTemp("", "dlm-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(home)
	env := servers.ChildEnv(home, "DLM_JOURNAL=off", "DLM_BACKEND="+distantStores[*store](tb))

	programs := flags.Args()
	if _, err := timeToLock(ctx, programs[0], env, "first"); err != nil { // creates the table
		return err
	}
	times := make([][]time.Duration, len(programs)) // of those that got their locks
	for round := range *rounds {
		for i, program := range programs {
			times[i] = append(times[i], lockNewKeys(ctx, program, env, fmt.Sprintf("%d-%d-", round, i), *processes, stderr)...)
		}
	}
	var lines [][]string
	total := *rounds * *processes
	for i, program := range programs {
		inTime := slices.DeleteFunc(slices.Clone(times[i]), func(d time.Duration) bool { return d > newKeysLimit })
		lines = append(lines, []string{
			*store, program, strconv.Itoa(total), strconv.Itoa(total - len(inTime)),
			show(percentile(times[i], 0.5) / 1000), show(percentile(times[i], 1) / 1000),
		})
	}
	writeTable(stdout, []string{"store", "program", "processes", "failed or over 5 s", "p50, ms", "longest, ms"}, lines)
	return ctx.Err()
}

// lockNewKeys runs the processes at once. It logs those that fail, and returns the others' times.
func lockNewKeys(ctx context.Context, program string, env []string, prefix string, processes int, log io.Writer) (times []time.Duration) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for i := range processes {
		wg.Go(func() {
			took, err := timeToLock(ctx, program, env, prefix+strconv.Itoa(i))
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				fmt.Fprintln(log, err)
				return
			}
			times = append(times, took)
		})
	}
	wg.Wait()
	return times
}

// timeToLock returns the time from the start of "dlm run" until its command runs.
func timeToLock(ctx context.Context, program string, env []string, key string) (time.Duration, error) {
	cmd := exec.CommandContext(ctx, program, "run", key, "--", "echo")
	var said strings.Builder
	cmd.Env, cmd.Stderr = env, &said
	out, err := cmd.StdoutPipe()
	if err != nil {
		return 0, err
	}
	began := time.Now()
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	_, _ = bufio.NewReader(out).ReadByte() // without output, Wait has the error
	took := time.Since(began)
	if err := cmd.Wait(); err != nil {
		return 0, fmt.Errorf("%s: %w: %s", program, err, &said)
	}
	return took, nil
}
