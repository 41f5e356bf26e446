package quorum

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// TestMerger shows when the notifications of three nodes are delivered.
func TestMerger(t *testing.T) {
	type message struct {
		after time.Duration
		node  int
		kind  driver.EventKind
	}
	const wake, lost = driver.EventWake, driver.EventLost
	const ms = time.Millisecond
	tests := []struct {
		name     string
		messages []message
		want     []time.Duration
	}{
		{"a majority is believed at once", []message{{0, 0, wake}, {5 * ms, 1, wake}}, []time.Duration{5 * ms}},
		{"one node is believed later", []message{{0, 0, wake}}, []time.Duration{20 * ms}},
		{
			"the third node may report another wake-up",
			[]message{{0, 0, wake}, {0, 1, wake}, {50 * ms, 2, wake}},
			[]time.Duration{0, 70 * ms},
		},
		{
			"another node after one alone",
			[]message{{0, 0, wake}, {30 * ms, 2, wake}},
			[]time.Duration{20 * ms, 50 * ms},
		},
		{
			"the next wake-up",
			[]message{{0, 0, wake}, {0, 1, wake}, {30 * ms, 0, wake}, {31 * ms, 1, wake}},
			[]time.Duration{0, 31 * ms},
		},
		{
			"long after",
			[]message{{0, 0, wake}, {0, 1, wake}, {time.Second, 2, wake}},
			[]time.Duration{0, 1020 * ms},
		},
		{"a loss needs a majority", []message{{0, 0, lost}}, nil},
		{"which may take its time", []message{{0, 0, lost}, {900 * ms, 2, lost}}, []time.Duration{900 * ms}},
		{"and is delivered once", []message{{0, 0, lost}, {0, 1, lost}, {1 * ms, 2, lost}}, []time.Duration{0}},
		{"but not for ever", []message{{0, 0, lost}, {1100 * ms, 2, lost}}, nil},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				var delivered []time.Duration
				e := newMerger(2, func(driver.Event) { delivered = append(delivered, time.Since(start)) })
				for _, message := range test.messages {
					time.Sleep(time.Until(start.Add(message.after)))
					synctest.Wait()
					e.report(message.node, driver.Event{Kind: message.kind, Lease: driver.Lease{Key: "k", Owner: "o"}})
				}
				time.Sleep(5 * time.Second)
				synctest.Wait()
				e.mu.Lock()
				defer e.mu.Unlock()
				if !slices.Equal(delivered, test.want) {
					t.Errorf("delivered after %v, want %v", delivered, test.want)
				}
				if n := len(e.pending); n != 0 {
					t.Errorf("%d events are kept", n)
				}
			})
		})
	}
}
