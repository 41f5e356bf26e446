//go:build long

package daemon_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

const mebibyte = 1 << 20

// soakResources may each grow by a tenth plus their slack.
var soakResources = []struct {
	name, metric string // no metric: the size of the data directory
	unit, slack  float64
}{
	{"heap goal (MiB)", "go_memstats_next_gc_bytes", mebibyte, 2}, // twice the live heap
	{"resident memory (MiB)", "process_resident_memory_bytes", mebibyte, 8},
	{"goroutines", "go_goroutines", 1, 10},
	{"file descriptors", "process_open_fds", 1, 5},
	{"disk (MiB)", "", mebibyte, 16}, // one log segment
}

// resourceMonitor samples one node.
type resourceMonitor struct {
	node
	dir     string
	samples map[string][]float64
	files   map[string]bool // all that were ever seen
}

func newResourceMonitor(t *testing.T, member *servers.DLM) *resourceMonitor {
	return &resourceMonitor{node{&process{t: t}, member.Addr()}, member.DataDir(), map[string][]float64{}, map[string]bool{}}
}

func (m *resourceMonitor) sample() {
	for _, r := range soakResources {
		var value float64
		if r.metric == "" {
			value = m.diskUsage()
		} else {
			value = m.metric(r.metric)
		}
		if value == 0 {
			m.t.Fatalf("%s reports no %s", m.addr, r.name)
		}
		m.samples[r.name] = append(m.samples[r.name], value/r.unit)
	}
}

func (m *resourceMonitor) diskUsage() (bytes float64) {
	must(m.t, filepath.Walk(m.dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil { // the node deletes files meanwhile
			bytes += float64(info.Size())
			m.files[path] = true
		}
		return nil
	}))
	return bytes
}

// checkFlat compares the medians of the second and the last quarter of the samples.
func (m *resourceMonitor) checkFlat() {
	for _, r := range soakResources {
		all := m.samples[r.name]
		early, late := medianOf(all[len(all)/4:len(all)/2]), medianOf(all[len(all)*3/4:])
		m.t.Logf("%s: %s: %.1f, then %.1f, peak %.1f", m.addr, r.name, early, late, slices.Max(all))
		if late > 1.1*early+r.slack {
			m.t.Errorf("%s: %s grows: %.0f", m.addr, r.name, all)
		}
	}
	snapshots, segments := m.deleted("state.bin"), m.deleted("*.wal")
	m.t.Logf("%s: deleted %d snapshots and %d log segments; used %.0fs of CPU", m.addr, snapshots, segments, m.metric("process_cpu_seconds_total"))
	if snapshots == 0 || segments == 0 {
		m.t.Errorf("%s: compaction did not complete a cycle", m.addr)
	}
}

func (m *resourceMonitor) deleted(pattern string) (n int) {
	for path := range m.files {
		matches, _ := filepath.Match(pattern, filepath.Base(path))
		if _, err := os.Stat(path); matches && err != nil && filepath.Ext(filepath.Dir(path)) != ".tmp" {
			n++
		}
	}
	return n
}

func medianOf(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
