package main

import (
	"bytes"
	"math"
	"strings"
	"testing"
)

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
