// Command shards divides shards among worker processes that join, leave and are
// killed. The work on a shard is to count: each owner continues where the previous
// one stopped, and the program checks that no number is missing or repeated.
//
// worker.go has the code to copy. This file starts and stops the workers.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/examples/internal/procs"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := 0
	if err := run(ctx, os.Args[1:]); err != nil {
		code = 1
		if ctx.Err() == nil { // after a signal there is nothing to say
			fmt.Fprintln(os.Stderr, "shards:", err)
		}
	}
	stop()
	os.Exit(code)
}

// settings are what all processes agree on.
type settings struct {
	dir    string
	shards int
	ttl    time.Duration
}

func run(ctx context.Context, args []string) error {
	var s settings
	flags := flag.NewFlagSet("shards", flag.ExitOnError)
	flags.IntVar(&s.shards, "shards", 12, "how many `shards` there are")
	flags.DurationVar(&s.ttl, "ttl", 3*time.Second, "the `time` for which a killed worker's shards have no owner")
	flags.StringVar(&s.dir, "dir", "", "the `directory` for locks and records (default a temporary one)")
	id := flags.String("worker", "", "be one worker with this `name`, until interrupted; needs -dir")
	_ = flags.Parse(args) // it exits on errors
	switch {
	case flags.NArg() > 0:
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	case s.shards < 3 || s.shards > 100 || s.ttl < time.Second:
		return errors.New("-shards must be between 3 and 100, and -ttl at least 1s")
	case *id != "" && s.dir == "":
		return errors.New("-worker needs -dir")
	case *id != "":
		return s.work(ctx, *id)
	case s.dir == "":
		dir, err := os.MkdirTemp("", "dlm-shards-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		s.dir = dir
	}
	if err := s.withGroup(ctx, "observer", s.direct); err != nil {
		return err
	}
	return s.check()
}

// worker is a running process.
type worker struct {
	cmd    *exec.Cmd
	exited chan struct{}
	err    error // set before exited is closed
}

// fleet is the running workers.
type fleet struct {
	*settings
	workers map[string]*worker
}

// direct changes the fleet step by step, and shows the owners after each step.
func (s *settings) direct(ctx context.Context, group *dlm.ShardGroup) error {
	f := &fleet{settings: s, workers: make(map[string]*worker)}
	defer func() {
		for id := range f.workers {
			_ = f.stop(id, os.Kill) // only after a failure
		}
	}()
	for _, step := range []struct {
		name   string
		change func() error
	}{
		{"a starts", func() error { return f.start(ctx, "a") }},
		{"b joins", func() error { return f.start(ctx, "b") }},
		{"c joins", func() error { return f.start(ctx, "c") }},
		{"a leaves", func() error { return f.stop("a", os.Interrupt) }},
		{"b is killed", func() error { return f.stop("b", os.Kill) }},
	} {
		began := time.Now()
		if err := step.change(); err != nil {
			return err
		}
		shares, err := f.awaitBalance(ctx, group)
		if err != nil {
			return err
		}
		fmt.Printf("%-12s after %.1fs:", step.name, time.Since(began).Seconds())
		for _, id := range slices.Sorted(maps.Keys(shares)) {
			fmt.Printf(" %s %v", id, shares[id])
		}
		fmt.Println()
	}
	return f.stop("c", os.Interrupt)
}

func (f *fleet) start(ctx context.Context, id string) error {
	cmd, err := procs.Self(ctx, "-worker", id, "-dir", f.dir, "-shards", strconv.Itoa(f.shards), "-ttl", f.ttl.String())
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	w := &worker{cmd: cmd, exited: make(chan struct{})}
	f.workers[id] = w
	go func() {
		defer close(w.exited)
		w.err = cmd.Wait()
	}()
	return nil
}

// stop sends a worker a signal and waits for its exit.
func (f *fleet) stop(id string, sig os.Signal) error {
	w := f.workers[id]
	delete(f.workers, id)
	if err := w.cmd.Process.Signal(sig); err != nil {
		return err
	}
	<-w.exited
	if sig == os.Kill {
		return nil
	}
	return w.err
}

// awaitBalance waits until each shard belongs to a running worker, and their shares differ
// by at most one. It returns the shards by worker.
func (f *fleet) awaitBalance(ctx context.Context, group *dlm.ShardGroup) (map[string][]int, error) {
	for ; ; time.Sleep(20 * time.Millisecond) {
		owners, err := group.Owners(ctx)
		if err != nil {
			return nil, err
		}
		shares := make(map[string][]int)
		for shard, owner := range owners {
			shares[owner.MemberID] = append(shares[owner.MemberID], shard)
		}
		fewest, most, owned := f.shards, 0, 0
		for id, w := range f.workers {
			select {
			case <-w.exited:
				return nil, errors.Join(fmt.Errorf("worker %s has exited", id), w.err)
			default:
			}
			n := len(shares[id])
			fewest, most, owned = min(fewest, n), max(most, n), owned+n
		}
		if owned == f.shards && most-fewest <= 1 {
			return shares, nil
		}
	}
}

// check fails if a shard's numbers do not count up from 1.
func (s *settings) check() error {
	total := 0
	for shard := range s.shards {
		numbers, err := s.numbers(shard)
		if err != nil {
			return err
		}
		for i, n := range numbers {
			if n != i+1 {
				return fmt.Errorf("shard %d has %d in the place of %d", shard, n, i+1)
			}
		}
		total += len(numbers)
	}
	fmt.Printf("%d numbers on %d shards, none missing or repeated\n", total, s.shards)
	return nil
}

// numbers returns what has been counted on a shard.
func (s *settings) numbers(shard int) ([]int, error) {
	records, err := s.records(shard)
	if err != nil {
		return nil, err
	}
	defer records.Close()
	return counted(records)
}
