//go:build long

package main

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestScale(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	if code := Main(t.Context(), []string{scaleCommand, "-clients", "3", "-locks", "10", "-ttl", "6s", "-hold", "10ms"}, &out, logWriter{t}); code != 0 {
		t.Fatalf("exit code %d:\n%s", code, &out)
	}
	rows := make(map[string][]string)
	for line := range strings.Lines(out.String()) {
		cells := strings.Split(strings.Trim(line, "| \n"), " | ")
		rows[cells[0]] = cells
	}
	figure := func(row string, column int) float64 {
		if column >= len(rows[row]) {
			t.Fatalf("there is no figure for %q:\n%s", row, &out)
		}
		n, _ := strconv.ParseFloat(rows[row][column], 64)
		return n
	}
	lost := 0.0 // a busy machine may cost locks
	for _, phase := range []string{"Connect", "Acquire", "Hold", "Backup", "Failover", "Restart"} {
		lost += figure(phase, slices.Index(phaseHeads, "Lost locks"))
		for _, head := range []string{"Time, s", "Leader, MiB", "Follower, MiB", "Clients, MiB"} {
			if figure(phase, slices.Index(phaseHeads, head)) <= 0 {
				t.Errorf("%s has no figure for %q:\n%s", phase, head, &out)
			}
		}
	}
	if lost == 0 && figure("Failover", slices.Index(phaseHeads, "Renewals/s")) <= 0 {
		t.Errorf("no lock was renewed or lost in the failover:\n%s", &out)
	}
	if stored := figure("Locks at the end, in the cluster", 1); stored < 10-lost || figure("Backup, MiB", 1) <= 0 {
		t.Errorf("locks or the backup are missing:\n%s", &out)
	}
}
