package group_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/internal/longtest"
)

var runs = flag.Int("runs", longtest.Pick(500, 20_000), "random runs of the model for each setup")

const stepsPerRun = 40

// promised are the deployments in which no lock may have two holders.
var promised = map[string]setup{
	"two servers":                    {started: 2, total: 2, replicas: 1, amnesia: -1},
	"three servers":                  {started: 3, total: 3, replicas: 1, amnesia: -1},
	"four servers, one amnesia":      {started: 4, total: 4, replicas: 1, amnesia: 1},
	"five servers":                   {started: 5, total: 5, replicas: 2, amnesia: -1},
	"two servers and added servers":  {started: 2, total: 4, replicas: 1},
	"three servers and added ones":   {started: 3, total: 5, replicas: 1},
	"five servers and added servers": {started: 5, total: 7, replicas: 2},
}

// opening makes the first use of a group, and waits until it grants.
var opening = []step{{"newclient", "A"}, {"wait"}}

// moves are the building blocks of random runs. X, Y and Z stand for any servers, P for a
// primary, and G for a retired server. The longer ones make rare histories likely.
var moves = []string{
	"promote X", "follow X Y", "follow X P", "stall X P", "cut X", "heal X", "timeout P",
	"save X", "restore X", "restore X P", "wipe X", "wipe X P", "retire X", "forget P G",
	"acquire P", "newclient P", "roam P", "tick", "wait",
	"promote X; follow Y X; acquire X", "cut X; promote X; follow Y X; follow Z X; acquire X",
	"follow X P; acquire P", "save X; follow X P", "restore X P; acquire P", "wait; acquire P",
	"retire X; forget P X; acquire P",
}

// generator draws steps. Each run uses a part of the moves, so that some come in long sequences.
type generator struct {
	*rand.Rand
	moves []string
}

func newGenerator(seed int) generator {
	g := generator{Rand: rand.New(rand.NewPCG(uint64(seed), 0))}
	g.moves = []string{"acquire P", "wait; acquire P"}
	for _, move := range moves {
		if g.IntN(3) == 0 {
			g.moves = append(g.moves, move)
		}
	}
	return g
}

func (g generator) next(r *run) (steps []step) {
	pick := func(wanted func(*server) bool) string {
		servers := slices.DeleteFunc(slices.Clone(r.servers), func(s *server) bool { return !wanted(s) })
		if len(servers) == 0 {
			return "A"
		}
		return servers[g.IntN(len(servers))].name
	}
	living := func(s *server) bool { return !s.retired }
	names := map[string]string{
		"X": pick(living), "Y": pick(living), "Z": pick(living),
		"P": pick((*server).isPrimary), "G": pick(func(s *server) bool { return s.retired }),
	}
	for text := range strings.SplitSeq(g.moves[g.IntN(len(g.moves))], ";") {
		st := step(strings.Fields(text))
		for i := 1; i < len(st); i++ {
			st[i] = names[st[i]]
		}
		if g.IntN(10) == 0 {
			st = append(step{"after", strconv.Itoa(1 + g.IntN(8))}, st...)
		}
		steps = append(steps, st)
	}
	return steps
}

// play applies the opening and some steps.
func play(p protocol, s setup, steps []step) *run {
	r := newRun(p, s)
	for _, st := range slices.Concat(opening, steps) {
		r.apply(st)
	}
	return r
}

// explore makes seeded runs until one fails. It returns the failure with its history, or "".
func explore(p protocol, s setup, seeds int, failure func(*run) string) string {
	for seed := range seeds {
		s.agesDenied = seed%4 == 0
		g, r := newGenerator(seed), play(p, s, nil)
		if s.migrates {
			g.moves = append(g.moves, "migrate P", "migrate P; acquire P")
		}
		var steps []step
		for len(steps) < stepsPerRun && r.violation == "" {
			for _, st := range g.next(r) {
				r.apply(st)
				steps = append(steps, st)
			}
		}
		if failure(r) != "" {
			steps = shrink(steps, func(steps []step) bool { return failure(play(p, s, steps)) != "" })
			return fmt.Sprintf("seed %d: %s after %v", seed, failure(play(p, s, steps)), steps)
		}
	}
	return ""
}

// shrink removes steps for as long as the run still fails.
func shrink(steps []step, fails func([]step) bool) []step {
	for i := range steps {
		if shorter := slices.Delete(slices.Clone(steps), i, i+1); fails(shorter) {
			return shrink(shorter, fails)
		}
	}
	return steps
}

func twoHolders(r *run) string { return r.violation }

func TestModelHasOneHolderAndRecovers(t *testing.T) {
	for name, s := range promised {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			failure := explore(identifying{}, s, *runs, func(r *run) string {
				if r.violation == "" && !r.recovers() {
					return "the repaired group grants nothing"
				}
				return r.violation
			})
			if failure != "" {
				t.Error(failure)
			}
		})
	}
}

// The random runs are worth something only if they find the holes that are known to exist.
func TestModelFindsKnownHoles(t *testing.T) {
	for name, c := range map[string]struct {
		protocol protocol
		setup    setup
	}{
		"7b5c4ac with an added replica":    {counting{}, setup{started: 3, total: 4, replicas: 1}},
		"7b5c4ac with a partial sync":      {counting{}, promised["three servers"]},
		"7b5c4ac with four replicas":       {counting{}, setup{started: 5, total: 5, replicas: 1, amnesia: -1}},
		"amnesia and added servers":        {identifying{}, setup{started: 3, total: 4, replicas: 1, amnesia: -1}},
		"repeated amnesia of four servers": {identifying{}, setup{started: 4, total: 4, replicas: 1, amnesia: -1}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			failure := explore(c.protocol, c.setup, 5000, twoHolders)
			if failure == "" {
				t.Error("no run has two holders")
			}
			t.Log(failure)
		})
	}
}

// These histories are too rare for random runs, and need a timing that real servers do not
// allow. The step marked with * is tried before each request of the call that follows it.
func TestModelRareHistories(t *testing.T) {
	for name, c := range map[string]struct {
		setup setup
		steps string
	}{
		"a member misses that a server has joined": {
			setup{started: 2, total: 4, replicas: 1},
			`follow C A; * cut B; newclient A; cut C; promote B; follow A B; follow D B; acquire B;
			promote C; follow A C; acquire C; wait; acquire B; acquire C`,
		},
		"members are forgotten just after they have granted the lock": {
			setup{started: 3, total: 4, replicas: 1},
			`promote B; follow C B; follow D A; wait; acquire B; retire B; retire C; forget A B; acquire A; forget A C; acquire A;
			follow D A; acquire A`,
		},
		"a replica returns from another primary during a grant": {
			setup{started: 3, total: 3, replicas: 1},
			`acquire A; promote B; follow C B; wait; wait; acquire B; * follow C A; acquire A`,
		},
		"both halves of a pair get new replicas": {
			setup{started: 2, total: 6, replicas: 1},
			`promote B; follow C A; follow D A; follow E B; * follow F B; acquire A; acquire B; wait; acquire A; acquire B`,
		},
		"a stranger acknowledges a renewal": {
			setup{started: 3, total: 4, replicas: 1},
			`acquire A; promote B; follow C B; * follow D A; wait; wait; acquire B`,
		},
	} {
		for requests := range 12 {
			var steps []step
			for text := range strings.SplitSeq(strings.Replace(c.steps, "*", fmt.Sprint("after ", requests), 1), ";") {
				steps = append(steps, strings.Fields(text))
			}
			if r := play(identifying{}, c.setup, steps); r.violation != "" {
				t.Errorf("%s, after %d requests: %s", name, requests, r.violation)
			}
		}
	}
}

func TestModelFollowsTraces(t *testing.T) {
	text, err := os.ReadFile("testdata/traces.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, trace := range strings.Split(string(text), "\n\n")[1:] {
		header, body, _ := strings.Cut(trace, "\n")
		colon := strings.LastIndex(header, ":")
		t.Run(header[:colon], func(t *testing.T) {
			// Real servers cannot be made to report the ages of the model's clock.
			s := setup{amnesia: -1, agesDenied: true}
			if _, err := fmt.Sscan(header[colon+1:], &s.started, &s.total, &s.replicas); err != nil {
				t.Fatal(err)
			}
			current, released := play(identifying{}, s, nil), play(counting{}, s, nil)
			for i, text := range strings.FieldsFunc(body, func(c rune) bool { return c == ';' || c == '\n' }) {
				st := step(strings.Fields(strings.TrimRight(text, "+-")))
				if ok := current.apply(st); ok == strings.HasSuffix(text, "-") {
					t.Fatalf("step %d, %v: got %v", i+1, st, ok)
				}
				released.apply(st)
			}
			if current.violation != "" {
				t.Error(current.violation)
			}
			if hole := strings.HasPrefix(header, "hole:"); hole != (released.violation != "") {
				t.Errorf("with 7b5c4ac: %q", released.violation)
			}
		})
	}
}
