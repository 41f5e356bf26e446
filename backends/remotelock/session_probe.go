package remotelock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// probe is the result of connecting to one address.
type probe struct {
	addr string
	node *node
	err  error
}

// dialTimeout is how long a new connection may take. A slow node needs several round trips
// for it, and a second handshake would not be faster than the first.
func (s *selector) dialTimeout() time.Duration { return max(s.patience(), s.opts.minDialTimeout) }

// probeAll connects to all addresses, and returns the results in order of
// arrival. It waits at most grace after the first success. If the results until then
// are not conclusive, it waits for the others as long as for a request.
func (s *selector) probeAll(ctx context.Context, timeout, grace time.Duration) []probe {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan probe)
	var running sync.WaitGroup
	for _, endpoint := range s.endpoints {
		running.Go(func() {
			found := s.lookUp(ctx, endpoint)
			for _, failure := range found.failures {
				results <- failure
			}
			for _, t := range found.targets {
				running.Go(func() { results <- s.probe(ctx, t, timeout) })
			}
		})
	}
	go func() {
		running.Wait()
		close(results)
	}()
	var probes []probe
	var graceOver <-chan time.Time
	for {
		select {
		case p, ok := <-results:
			if !ok {
				return probes
			}
			probes = append(probes, p)
			if p.err == nil && graceOver == nil {
				graceOver = time.After(grace)
			}
		case <-graceOver:
			if conclusive(probes) {
				cancel()
			} else {
				time.AfterFunc(s.patience()-grace, cancel)
			}
		}
	}
}

// conclusive reports whether a node can serve, and none is in another cluster. If not,
// the nodes that are yet to respond may be the majority, or the only ones with its data.
func conclusive(probes []probe) bool {
	available := slices.ContainsFunc(probes, func(p probe) bool { return p.node != nil && p.node.info.Available })
	return available && checkOneCluster(probes) == nil
}

// probeInTurn connects to one address after the other, in random order and to avoid last,
// until a node can serve. It goes on to the next when one fails or is slow, and abandons
// none for being slow.
func (s *selector) probeInTurn(ctx context.Context, avoid string) (probes []probe) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lookups, results := make(chan lookup), make(chan probe)
	for _, i := range rand.Perm(len(s.endpoints)) {
		go func() { lookups <- s.lookUp(ctx, s.endpoints[i]) }()
	}
	hedge := time.NewTicker(s.patience() / 2)
	defer hedge.Stop()
	var targets []target
	resolving, dialing := len(s.endpoints), 0
	due, waited, responded := true, false, false
	for resolving+dialing > 0 || len(targets) > 0 && ctx.Err() == nil {
		// The address to avoid waits for the other endpoints to be resolved.
		if due && len(targets) > 0 && ctx.Err() == nil && (targets[0].addr != avoid || resolving == 0 || waited) {
			t := targets[0]
			go func() { results <- s.probe(ctx, t, s.dialTimeout()) }()
			targets = targets[1:]
			dialing++
			due = false
		}
		if responded && len(targets) == 0 {
			time.AfterFunc(selectionGrace, cancel)
		}
		select {
		case found := <-lookups:
			resolving--
			probes = append(probes, found.failures...)
			targets = dialOrder(append(targets, found.targets...), avoid)
		case p := <-results:
			dialing--
			probes = append(probes, p)
			due = true
			usable := s.rejectForeign(p).err == nil
			responded = responded || usable
			if usable && p.node.info.Available {
				cancel()
			}
		case <-hedge.C:
			due, waited = true, true
		}
	}
	return probes
}

// dialOrder shuffles targets, and puts the address to avoid last.
func dialOrder(targets []target, avoid string) []target {
	rand.Shuffle(len(targets), func(i, j int) { targets[i], targets[j] = targets[j], targets[i] })
	if i := slices.IndexFunc(targets, func(t target) bool { return t.addr == avoid }); i >= 0 {
		last := len(targets) - 1
		targets[i], targets[last] = targets[last], targets[i]
	}
	return targets
}

// lookup is the result of resolving an endpoint. An SRV name can have both targets and a failure.
type lookup struct {
	targets  []target
	failures []probe
}

// lookUp has no timeout: DNS has its own, and needs more than ours to try a second server.
func (s *selector) lookUp(ctx context.Context, endpoint string) lookup {
	targets, err := resolve(ctx, s.opts.Resolver, endpoint)
	if err == nil && len(targets) > 0 {
		return lookup{targets: targets}
	}
	return lookup{targets, []probe{{addr: endpoint, err: &driver.UnreachableError{Err: cmp.Or(err, errors.New("no DNS records"))}}}}
}

func (s *selector) probe(ctx context.Context, t target, timeout time.Duration) probe {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	n, err := dial(ctx, t, &s.opts)
	return probe{t.addr, n, err}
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
	probes, err := keepOneCluster(probes)
	if err != nil {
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
		// There is no probe at all if the search was canceled before its first dial.
		return nil, apiconv.NotApplied(cmp.Or(errors.Join(errs...), context.Canceled))
	}
	return best, nil
}

func rank(n *node, avoid string) int {
	switch failed := n.addr == avoid; {
	case !n.info.Available && failed:
		return 0
	case !n.info.Available && n.info.ClusterId == "":
		return 1
	case !n.info.Available:
		return 2
	case failed:
		return 3
	case !n.info.Leader:
		return 4
	}
	return 5
}
