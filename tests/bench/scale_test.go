package main

import (
	"bytes"
	"math"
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

func TestScaleMargins(t *testing.T) {
	var sum, one scaleReply
	if got := sum.margin(0); !math.IsNaN(got) {
		t.Errorf("the margin without renewals is %v", got)
	}
	one.Margins[100], one.Margins[660], one.Lost = 1, 2, 1
	sum.add(one)
	sum.add(one)
	if sum.renewals() != 6 || sum.Lost != 2 || sum.margin(0) != 0.1 || sum.margin(0.5) != 0.66 {
		t.Errorf("%d renewals, %d lost, least margin %v, median %v", sum.renewals(), sum.Lost, sum.margin(0), sum.margin(0.5))
	}
}

func TestScaleRejectsBadFlags(t *testing.T) {
	for _, args := range []string{"-clients 0", "-clients 5 -locks 4", "-ttl 0s", "-timeout -1s", "raft"} {
		var out bytes.Buffer
		if code := Main(t.Context(), append([]string{scaleCommand}, strings.Fields(args)...), &out, &out); code != 2 || out.Len() == 0 {
			t.Errorf("%s: exit code %d: %s", args, code, &out)
		}
	}
}
