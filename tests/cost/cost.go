package cost

import (
	"flag"
	"slices"
	"testing"
	"time"
)

var record = flag.Bool("record-cost", false, "write the measured costs to tests/cost/costs.txt")

const (
	tolerancePercent = 5
	// warmRounds open connections, load scripts and create the records of the keys. A record
	// of package cas reaches its full size after 16 writes.
	warmRounds = 8
	// recordedRounds is how many rounds a recorded median is taken from.
	recordedRounds = 41
	// A count fails if it has exceeded its limit in at least leastRounds rounds, and for at
	// least patience. So neither a few slow rounds nor a short burst of load can fail it.
	leastRounds = 200
	patience    = 30 * time.Second
)

const advice = `If the cost is intended, record it, and give the reason in the commit message:
	scripts/go-test.sh ./tests/allstores -run 'TestAllStores/^%s$/Cost' -record-cost`

// Check compares the costs of the store at url with those recorded for its name. No other
// client may use the store meanwhile. The URL "memory" stands for memlock.
func (g *Guard) Check(t *testing.T, name, url string) {
	m := g.startMeter(t, url)
	for _, callers := range []int{1, 64} {
		for range warmRounds {
			m.round(callers)
		}
		r := row{name, callers}
		if *record {
			recordMedians(t, m, r)
		} else {
			compare(t, m, r)
		}
	}
}

// compare measures until each count has been within its limit once.
func compare(t *testing.T, m *meter, r row) {
	recorded := readRow(t, r)
	least := m.round(r.callers)
	exceeding := func() []string {
		return slices.DeleteFunc(slices.Clone(columns), func(name string) bool {
			want, guarded := recorded[name]
			return !guarded || 100*least[name] <= (100+tolerancePercent)*want
		})
	}
	rounds, began := 1, time.Now()
	for len(exceeding()) > 0 && (rounds < leastRounds || time.Since(began) < patience) {
		for name, n := range m.round(r.callers) {
			least[name] = min(least[name], n)
		}
		rounds++
	}
	t.Logf("%v: %d rounds", r, rounds)
	for name, want := range recorded {
		if least[name] == 0 {
			t.Errorf("%v: counted no %s, and %d are recorded; does the client bypass the relay?", r, name, want)
		}
	}
	for _, name := range exceeding() {
		t.Errorf("%v: %s are at least %d, more than %d %% above the recorded %d.\n"+advice,
			r, name, least[name], tolerancePercent, recorded[name], r.store)
	}
}

// recordMedians replaces the guarded counts of a row, and logs the spread of all.
func recordMedians(t *testing.T, m *meter, r row) {
	samples := make(map[string][]int64)
	for range recordedRounds {
		for name, n := range m.round(r.callers) {
			samples[name] = append(samples[name], n)
		}
	}
	medians := make(counts)
	for _, name := range columns {
		s := samples[name]
		slices.Sort(s)
		medians[name] = s[len(s)/2]
		t.Logf("%v: %s: least %d, quartiles %d %d %d, most %d", r, name, s[0], s[len(s)/4], medians[name], s[len(s)*3/4], s[len(s)-1])
	}
	writeRow(t, r, medians)
}
