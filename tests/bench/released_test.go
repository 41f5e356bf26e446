package main

import (
	"bytes"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/internal/longtest"
)

func TestReleasedKeysTable(t *testing.T) {
	t.Parallel()
	names := longtest.Pick([]string{"redis", "memory"}, releasedNames())
	var out bytes.Buffer
	file := filepath.Join(t.TempDir(), "released.json")
	args := []string{releasedCommand, "-json", file, "-b", strings.Join(names, ","), "-keys", "20,50", "-rest", "0s", "-budget", "1h"}
	if code := Main(t.Context(), args, &out, logWriter{t}); code != 0 {
		t.Fatalf("exit code %d:\n%s", code, &out)
	}
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")[2:]
	keys := []string{"0", "20", "20", "50", "50"}
	if len(lines) != len(keys)*len(names) {
		t.Fatalf("want %d rows for each store:\n%s", len(keys), &out)
	}
	for i, line := range lines {
		cells := strings.Split(strings.TrimSuffix(line, " |"), " | ")
		measured := cells[slices.Index(releasedHeads, "Client heap, MiB"):]
		if names[i/len(keys)] == "redis" {
			measured = append(measured, cells[slices.Index(releasedHeads, "Data, MiB")], cells[slices.Index(releasedHeads, "Server memory, MiB")])
		}
		for _, cell := range measured {
			if n, err := strconv.ParseFloat(cell, 64); err != nil || n <= 0 {
				t.Errorf("row %q has the figure %q", line, cell)
			}
		}
		if want := keys[i%len(keys)]; cells[1] != want {
			t.Errorf("row %q: want %s keys", line, want)
		}
	}
	_, summaries, err := readResults([]string{file})
	if err != nil || len(summaries) != len(names) {
		t.Fatalf("the report has %v, %v", summaries, err)
	}
	for i, s := range summaries {
		const head = "Released keys"
		if s.Store != names[i] || s.Keys != 50 || s.Before[head] != "0" || s.Loaded[head] != "50" || s.Rested[head] != "50" {
			t.Errorf("summary %+v, want the first and last rows of %s", s, names[i])
		}
	}
}

func TestReleasedKeysRejectsBadFlags(t *testing.T) {
	for args, want := range map[string]string{
		"-b mongo": `no store "mongo"`, "-keys 5,5": "above 5", "-keys 0": "above 0", "-budget 0s": "positive -budget", "redis": "no arguments",
	} {
		var out bytes.Buffer
		if code := Main(t.Context(), append([]string{releasedCommand}, strings.Fields(args)...), &out, &out); code != 2 || !strings.Contains(out.String(), want) {
			t.Errorf("%s: exit code %d: %s", args, code, &out)
		}
	}
}
