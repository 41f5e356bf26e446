//go:build linux

package fault

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/tests/chaos/deploy"
)

const (
	// warmUp is the time before the first fault.
	warmUp = 3 * time.Second
	// gap is the planned time after each fault.
	gap = 10 * time.Second
	// minLength is the length of the shortest fault.
	minLength = 3 * time.Second
)

// ErrNotApplicable means that a store has none of the requested faults.
var ErrNotApplicable = errors.New("the fault does not apply to this store")

// Step is one fault of a schedule.
type Step struct {
	Name       string
	At, Length time.Duration
	// Round counts the earlier steps with this name.
	Round int
	// Choice selects the client, the node or the direction.
	Choice int
}

// label names the step in a history. [OneDown] kills the leader in one round of three.
func (s Step) label() string {
	switch {
	case s.Name != OneDown:
		return s.Name
	case s.Round%3 == 0:
		return LeaderDown
	}
	return FollowerDown
}

// Plan returns the schedule for spec, which is [Mixed] or names joined by "+".
// Each round has every fault once, in random order. Equal arguments give equal
// schedules, and the store's name and library do not matter.
func Plan(store deploy.Store, spec string, seed uint64, duration time.Duration) ([]Step, error) {
	selected, err := selectKinds(store, spec)
	if err != nil {
		return nil, err
	}
	random := rand.New(rand.NewPCG(seed, 0))
	var steps []Step
	for round, at := 0, warmUp; ; round++ {
		for _, i := range random.Perm(len(selected)) {
			k := selected[i]
			length := minLength + time.Duration(random.IntN(4000))*time.Millisecond
			if k.name == stall {
				length = stallLength
			}
			if k.long != nil && (round%2 == 0 || k.name == OneDown) {
				length += k.long(store)
			}
			if end := at + length; end > duration {
				if len(steps) == 0 {
					return nil, fmt.Errorf("duration %v is too short: the first fault, %s, ends at %v", duration, k.name, end)
				}
				return steps, nil
			}
			steps = append(steps, Step{Name: k.name, At: at, Length: length, Round: round, Choice: random.IntN(1 << 16)})
			at += length + gap
		}
	}
}

func selectKinds(store deploy.Store, spec string) ([]kind, error) {
	names := strings.Split(spec, "+")
	if spec == Mixed {
		names = slices.DeleteFunc(Names(), func(name string) bool { return name == OneDown || slices.Contains(store.Unsafe, name) })
	}
	var selected []kind
	for _, name := range names {
		k, err := lookup(name)
		if err != nil {
			return nil, err
		}
		if store.Has(k.needs) {
			selected = append(selected, k)
		}
	}
	if len(selected) == 0 {
		return nil, ErrNotApplicable
	}
	return selected, nil
}

func lookup(name string) (kind, error) {
	i := slices.Index(Names(), name)
	if i < 0 {
		return kind{}, fmt.Errorf("unknown fault %q; use %s or one of: %s", name, Mixed, strings.Join(Names(), ", "))
	}
	return kinds[i], nil
}
