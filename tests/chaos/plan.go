//go:build linux

package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/tests/chaos/deploy"
	"github.com/go-dlm/dlm/tests/chaos/fault"
)

const maxDuration = 24 * time.Hour

// presets are names for lists of runs.
var presets = map[string]string{
	"table": "all:mixed,all:one-down,postgres:clock-forward,redis-quorum:clock-forward,redsync:clock-forward," +
		"redis-sentinel:clock-forward,redis-sentinel-wait:clock-forward,redis-cluster:clock-forward," +
		"mysql-failover:leader-kill+partition+switchover",
	"smoke": "raft-clients:leader-kill+client-term,etcd:partition+delay,redis-quorum:loss+crash,postgres:switchover+clock-back",
}

// spec is all that is needed to repeat a run.
type spec struct {
	Store    string        `json:"store"`
	Fault    string        `json:"fault"`
	Seed     uint64        `json:"seed"`
	Duration time.Duration `json:"duration_ns"`
}

func (s spec) name() string { return s.Store + "_" + s.Fault }

func (s spec) command() string {
	duration := strings.Replace(s.Duration.String(), "m0s", "m", 1)
	return fmt.Sprintf("make chaos B=%s FAULT=%s SEED=%d DURATION=%s", s.Store, s.Fault, s.Seed, duration)
}

// run is a valid spec with its schedule.
type run struct {
	spec
	store deploy.Store
	steps []fault.Step
}

func (s spec) plan() (run, error) {
	i := slices.Index(storeNames(), s.Store)
	if i < 0 {
		return run{}, fmt.Errorf("unknown store %q; set B to all or some of: %s", s.Store, strings.Join(storeNames(), ", "))
	}
	store := deploy.Stores()[i]
	steps, err := fault.Plan(store, s.Fault, s.Seed, s.Duration)
	if err != nil {
		return run{}, fmt.Errorf("%s: %w", s.Store, err)
	}
	return run{s, store, steps}, nil
}

// breaksAssumptions reports whether the store's documentation allows two holders
// under these faults.
func (r run) breaksAssumptions() bool {
	return r.store.Lossy || slices.ContainsFunc(r.steps, func(s fault.Step) bool { return slices.Contains(r.store.Unsafe, s.Name) })
}

func storeNames() []string {
	var names []string
	for _, s := range deploy.Stores() {
		names = append(names, s.Name)
	}
	return names
}

// planRuns returns a run for each combination of store and fault.
func planRuns(stores, faults string, seed uint64, duration time.Duration) ([]run, error) {
	if duration <= 0 || duration > maxDuration {
		return nil, fmt.Errorf("duration %v is not between 0 and %v", duration, maxDuration)
	}
	if preset, ok := presets[stores]; ok {
		stores = preset
	}
	var runs []run
	for item := range strings.SplitSeq(stores, ",") {
		store, names, explicit := strings.Cut(strings.TrimSpace(item), ":")
		if !explicit {
			names = faults
		}
		for name := range strings.SplitSeq(names, ",") {
			expanded, err := spec{store, strings.TrimSpace(name), seed, duration}.expand()
			if err != nil {
				return nil, err
			}
			runs = append(runs, expanded...)
		}
	}
	return runs, nil
}

// expand replaces the store "all" with those that the fault applies to.
func (s spec) expand() ([]run, error) {
	if s.Store != "all" {
		r, err := s.plan()
		return []run{r}, err
	}
	var runs []run
	for _, s.Store = range storeNames() {
		if r, err := s.plan(); err == nil {
			runs = append(runs, r)
		} else if !errors.Is(err, fault.ErrNotApplicable) {
			return nil, err
		}
	}
	return runs, nil
}
