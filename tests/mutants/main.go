package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

func main() {
	pattern := flag.String("run", "", "try only the mutants whose name matches this regular expression")
	verbose := flag.Bool("v", false, "print the output of the tests that catch a mutant")
	parallel := flag.Int("p", runtime.GOMAXPROCS(0), "number of mutants to try at once")
	flag.Parse()
	if err := run(*pattern, *parallel, *verbose); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run(pattern string, parallel int, verbose bool) error {
	match, err := regexp.Compile(pattern)
	if err != nil {
		return fmt.Errorf("-run: %w", err)
	}
	if parallel < 1 {
		return fmt.Errorf("-p is %d, must be at least 1", parallel)
	}
	selected := slices.DeleteFunc(slices.Clone(mutants), func(m mutant) bool { return !match.MatchString(m.name) })
	if len(selected) == 0 {
		return fmt.Errorf("no mutant's name matches %q", pattern)
	}
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	if _, err := os.Stat("go.work"); err != nil {
		return fmt.Errorf("run this from the root of the repository: %w", err)
	}
	r, err := newRunner(root, selected)
	if err != nil {
		return err
	}
	defer r.close()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	var (
		group  errgroup.Group
		mu     sync.Mutex // guards caught and the standard output
		caught int
	)
	group.SetLimit(parallel)
	for _, m := range selected {
		group.Go(func() error {
			start := time.Now()
			t, err := r.try(ctx, m)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				fmt.Printf("FAIL    %s: %v (test '%s' in %s)\n%s", m.name, err, m.test, m.pkg, t.output)
				return nil
			}
			caught++
			note := ""
			if t.ownBuild {
				note = ", with its own build"
			}
			fmt.Printf("caught  %s: %s (%.0fs%s)\n", m.name, t.caughtBy, time.Since(start).Seconds(), note)
			if verbose {
				fmt.Print(t.output)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	if caught < len(selected) {
		return fmt.Errorf("%d of %d were not caught", len(selected)-caught, len(selected))
	}
	fmt.Printf("all %d mutants were caught\n", caught)
	return nil
}
