package lease_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

func TestHandOver(t *testing.T) {
	const rejected = -1
	ticket := lease.Ticket{Number: 7, Sent: 100 * sec}
	long, short := lease.HandOver{Ticket: 7, TTL: 30 * sec}, lease.HandOver{Ticket: 7, TTL: 5 * sec}
	for _, tt := range []struct {
		name                   string
		policy                 *lease.Policy
		handOver               lease.HandOver
		now, deadline, renewAt lease.Instant
	}{
		// With a window of 10s, an unconfirmed grant lasts 7.5s.
		{"long TTL", policy(), long, 101 * sec, 107_424 * ms, 101_401_500 * time.Microsecond},
		{"half of it left", policy(), long, 103_674 * ms, 107_424 * ms, 103_908_375 * time.Microsecond},
		{"less than half left", policy(), long, 103_674*ms + 1, rejected, 0},
		{"short TTL", policy(), short, 101 * sec, 104_949 * ms, 100*sec + 5*sec/3},
		{"session", policy(sessions), lease.HandOver{Ticket: 7, TTL: 30 * sec, Age: 2 * sec}, 101 * sec, 127_699 * ms, 110 * sec},
		{"older ticket", policy(), lease.HandOver{Ticket: 6, TTL: 30 * sec}, 101 * sec, rejected, 0},
		{"newer ticket", policy(), lease.HandOver{Ticket: 8, TTL: 30 * sec}, 101 * sec, rejected, 0},
		{"without AutoRenew, a tenth missing", policy(manual), short, 100_500 * ms, 104_949 * ms, lease.Never},
		{"without AutoRenew, more missing", policy(manual), short, 100_500*ms + 1, rejected, 0},
		{"without AutoRenew, long TTL", policy(manual), long, 100 * sec, rejected, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, ok := tt.policy.HandOver(ticket, tt.handOver, tt.now, 0)
			equal(t, "accepted", ok, tt.deadline != rejected)
			if ok {
				equal(t, "deadline", s.Deadline(), tt.deadline)
				equal(t, "RenewAt", s.RenewAt(), tt.renewAt)
				equal(t, "TTL", s.TTL(), tt.handOver.TTL)
			}
		})
	}
}

func TestHandOverNeedsTimeForARenewal(t *testing.T) {
	ticket, handOver := lease.Ticket{Number: 7, Sent: 100 * sec}, lease.HandOver{Ticket: 7, TTL: 30 * sec}
	for slow, want := range map[time.Duration]bool{3 * sec: true, 3*sec + 1: false} {
		_, ok := policy().HandOver(ticket, handOver, 101_424*ms, slow)
		equal(t, "accepted on a store that needs "+slow.String(), ok, want)
	}
}

func TestHandOverNeedsNumberedTicket(t *testing.T) {
	_, ok := policy().HandOver(lease.Ticket{}, lease.HandOver{TTL: 30 * sec}, 0, 0)
	equal(t, "accepted", ok, false)
}

func TestWaiterBackoff(t *testing.T) {
	var shortest time.Duration
	for failures := 1; failures <= 10; failures++ {
		shortest += policy(jittered).WaiterBackoff(failures)
	}
	equal(t, "ten retries with the most jitter", shortest, 11_150*ms/4*3)
	patient := policy(func(p *lease.Policy) { p.RetryInterval = time.Minute })
	equal(t, "a RetryInterval above the ticket's life", patient.WaiterBackoff(1), 2500*ms)
}

func TestPollDelay(t *testing.T) {
	fast := func(p *lease.Policy) { p.PollInterval = 50 * ms }
	for _, tt := range []struct {
		name   string
		policy *lease.Policy
		ticket lease.Ticket
		rank   int
		want   time.Duration
	}{
		{"four times per window", policy(fast), lease.Ticket{Position: 4}, 0, 2500 * ms},
		{"session", policy(sessions), lease.Ticket{Position: 4}, 0, 5 * sec},
		{"near the head", policy(), lease.Ticket{Position: 3}, 0, sec},
		{"jitter of a quarter", policy(jittered), lease.Ticket{Position: 3}, 0, 750 * ms},
		{"first poller", policy(), lease.Ticket{Position: 9}, 1, sec},
		{"third poller", policy(fast), lease.Ticket{Position: 9}, 3, 150 * ms},
		{"hundredth poller", policy(fast), lease.Ticket{Position: 100}, 100, 2500 * ms},
		{"holder expires soon", policy(), lease.Ticket{Position: 1, HolderRemaining: 300 * ms}, 0, 300 * ms},
		{"holder expires soon, with jitter", policy(jittered), lease.Ticket{Position: 1, HolderRemaining: 300 * ms}, 0, 305*ms - 1},
		{"holder expires soon, second in the queue", policy(), lease.Ticket{Position: 2, HolderRemaining: 300 * ms}, 0, sec},
		{"holder expires now", policy(), lease.Ticket{Position: 1, HolderRemaining: 1}, 0, ms},
		{"holder expires late", policy(), lease.Ticket{Position: 1, HolderRemaining: lease.Never}, 0, sec},
		{"holder's expiry unknown", policy(), lease.Ticket{Position: 1}, 0, sec},
	} {
		equal(t, tt.name, tt.policy.PollDelay(tt.ticket, tt.rank), tt.want)
	}
}
