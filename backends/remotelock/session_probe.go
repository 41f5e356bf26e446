package remotelock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// probe is the result of connecting to one address.
type probe struct {
	addr string
	node *node
	err  error
}

// probeAll connects to all addresses, and returns the results in order of
// arrival. It waits at most grace after the first success.
func (s *selector) probeAll(ctx context.Context, grace time.Duration) []probe {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan probe)
	var running sync.WaitGroup
	for _, endpoint := range s.endpoints {
		running.Go(func() { s.probeEndpoint(ctx, endpoint, results) })
	}
	go func() {
		running.Wait()
		close(results)
	}()
	var probes []probe
	for p := range results {
		if probes = append(probes, p); p.err == nil {
			time.AfterFunc(grace, cancel)
		}
	}
	return probes
}

func (s *selector) probeEndpoint(ctx context.Context, endpoint string, results chan<- probe) {
	// DNS has its own timeouts, and needs more than ours to try a second server.
	targets, err := resolve(ctx, s.opts.Resolver, endpoint)
	if err != nil || len(targets) == 0 {
		results <- probe{addr: endpoint, err: &driver.UnreachableError{Err: cmp.Or(err, errors.New("no DNS records"))}}
	}
	ctx, cancel := context.WithTimeout(ctx, s.opts.Timeout)
	defer cancel()
	var running sync.WaitGroup
	for _, t := range targets {
		running.Go(func() {
			n, err := dial(ctx, t, &s.opts)
			results <- probe{t.addr, n, err}
		})
	}
	running.Wait()
}

func closeExcept(probes []probe, keep *node) {
	for _, p := range probes {
		if p.node != nil && p.node != keep {
			p.node.conn.Close()
		}
	}
}

// choose returns the fastest node of the highest rank.
func choose(probes []probe, avoid string) (*node, error) {
	if err := checkOneCluster(probes); err != nil {
		return nil, err
	}
	var best *node
	var errs []error
	for _, p := range probes {
		if p.err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", p.addr, p.err))
		} else if best == nil || rank(p.node, avoid) > rank(best, avoid) {
			best = p.node
		}
	}
	if best == nil {
		return nil, apiconv.NotApplied(errors.Join(errs...))
	}
	return best, nil
}

func rank(n *node, avoid string) int {
	switch failed := n.addr == avoid; {
	case !n.info.Available && failed:
		return 0
	case !n.info.Available:
		return 1
	case failed:
		return 2
	case !n.info.Leader:
		return 3
	}
	return 4
}

// checkOneCluster refuses endpoints that would each grant the same key.
func checkOneCluster(probes []probe) error {
	var first *node
	for _, p := range probes {
		if p.node == nil || p.node.info.ClusterId == "" {
			continue
		}
		if first = cmp.Or(first, p.node); first.info.ClusterId != p.node.info.ClusterId {
			return apiconv.NotApplied(storeerr.Refused(fmt.Errorf("%s and %s belong to different clusters; "+
				"if they should be one, dlm cluster status on either alone says how to merge them", first.addr, p.addr)))
		}
	}
	return nil
}
