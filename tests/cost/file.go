package cost

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// file is relative to the directory of a package under tests.
const file = "../cost/costs.txt"

// fileMu lets parallel tests record their rows.
var fileMu sync.Mutex

// columns names the counts, in the order of the file.
var columns = []string{"allocations", "heap-bytes", "commands", "round-trips", "sent-bytes"}

// counts are those of one round, by column.
type counts map[string]int64

// row identifies a line of the file.
type row struct {
	store   string
	callers int
}

func (r row) String() string { return fmt.Sprintf("%s with %d callers", r.store, r.callers) }

// find returns the lines of the file, the index of the row, and its cells.
func (r row) find(t *testing.T) (lines [][]byte, index int, cells []string) {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	lines = bytes.Split(text, []byte("\n"))
	for i, line := range lines {
		fields := strings.Fields(string(line))
		if len(fields) == 2+len(columns) && slices.Equal(fields[:2], []string{r.store, strconv.Itoa(r.callers)}) {
			return lines, i, fields[2:]
		}
	}
	t.Fatalf("%s has no line for %v. Add one with a 0 for each count.\n"+advice, file, r, r.store)
	return nil, 0, nil
}

// readRow returns the guarded counts.
func readRow(t *testing.T, r row) counts {
	fileMu.Lock()
	defer fileMu.Unlock()
	_, _, cells := r.find(t)
	recorded := make(counts)
	for i, cell := range cells {
		if cell == "-" {
			continue
		}
		n, err := strconv.ParseInt(cell, 10, 64)
		if err != nil {
			t.Fatalf("%s: %v: %v", file, r, err)
		}
		recorded[columns[i]] = n
	}
	return recorded
}

// writeRow replaces the guarded counts.
func writeRow(t *testing.T, r row, measured counts) {
	fileMu.Lock()
	defer fileMu.Unlock()
	lines, index, cells := r.find(t)
	line := fmt.Appendf(nil, "%-17s %7d", r.store, r.callers)
	for i, cell := range cells {
		if cell != "-" {
			cell = strconv.FormatInt(measured[columns[i]], 10)
		}
		line = fmt.Appendf(line, " %12s", cell)
	}
	lines[index] = line
	if err := os.WriteFile(file, bytes.Join(lines, []byte("\n")), 0o644); err != nil {
		t.Fatal(err)
	}
}
