package main

import (
	"bytes"
	"encoding/xml"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/memlock"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestOverloadRejectsBadFlags(t *testing.T) {
	for _, args := range []string{"-b mongo", "-callers 0", "-callers 64,64", "-callers x", "-step 0s", "-locks 0", "-ttl -1s", "raft"} {
		var out bytes.Buffer
		if code := Main(t.Context(), append([]string{overloadCommand}, strings.Fields(args)...), &out, &out); code != 2 || out.Len() == 0 {
			t.Errorf("%s: exit code %d: %s", args, code, &out)
		}
	}
}

func TestOverloadTarget(t *testing.T) {
	for _, tc := range []struct {
		peak, last   float64
		lost         int
		percent, met string
	}{
		{1000, 800, 0, "80", "yes"},
		{1000, 799, 0, "79", "no"},
		{1000, 1000, 1, "100", "no"},
		{0, 0, 0, "-", "no"},
	} {
		curve := loadCurve{points: []loadPoint{{callers: 1, rate: tc.peak, holder: holderReply{Lost: tc.lost}}, {callers: 2, rate: tc.last}}}
		if line := curve.line(); line[3] != tc.percent || line[len(line)-1] != tc.met {
			t.Errorf("%+v: got %q", tc, line)
		}
		if slices.ContainsFunc(curve.dots(), func(d dot) bool { return d.X < 0 || d.X > axisLength || d.Y > 0 || d.Y < -peakHeight }) {
			t.Errorf("%+v: a dot is outside its panel: %+v", tc, curve.dots())
		}
	}
}

func TestHolderCountsLostLocks(t *testing.T) {
	for renew, lost := range map[dlm.Toggle]int{dlm.On: 0, dlm.Off: 3} {
		synctest.Test(t, func(t *testing.T) {
			h := new(lockHolder)
			var err error
			h.manager, err = memlock.NewLockManager(memlock.NewStore(), &dlm.LockConfig{Observer: h, AutoRenew: renew}, nil)
			if err != nil {
				t.Fatal(err)
			}
			defer h.manager.Close(t.Context())
			if err := h.acquire(t.Context(), holderRequest{Locks: 3, TTL: time.Second}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			if got := h.release(t.Context()); got.Locks != 3 || got.Lost != lost || (got.LeastMargin == 0) != (lost > 0) {
				t.Errorf("got %+v, want %d lost", got, lost)
			}
		})
	}
}

func TestOverloadPublishesTableAndPlot(t *testing.T) {
	t.Parallel()
	servers.StartRedis(t, nil) // skips the test if Redis is missing
	page := filepath.Join(t.TempDir(), "page.md")
	if err := os.WriteFile(page, []byte("<!-- overload -->\n<!-- /overload -->\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	args := []string{overloadCommand, "-b", "redis", "-callers", "1,4", "-step", "100ms", "-locks", "5", "-ttl", "10m", "-publish", page}
	if code := Main(t.Context(), args, &out, logWriter{t}); code != 0 {
		t.Fatalf("exit code %d:\n%s", code, &out)
	}
	text, err := os.ReadFile(page)
	if err != nil || !strings.Contains(out.String(), "| 0 of 10 |") || !bytes.Contains(text, out.Bytes()) {
		t.Errorf("%v; the output is\n%s\nand the page\n%s", err, &out, text)
	}
	svg, err := os.ReadFile(filepath.Join(filepath.Dir(page), overloadPlotFile))
	if err == nil {
		err = xml.Unmarshal(svg, new(struct{}))
	}
	if err != nil || bytes.Count(svg, []byte("<circle")) != 2 {
		t.Errorf("%v; the plot is\n%s", err, svg)
	}
}
