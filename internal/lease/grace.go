package lease

import (
	"time"

	"github.com/go-dlm/dlm/internal/pace"
)

// Grace is the time before its deadline at which a leader stops, unless its lease is renewed.
type Grace struct {
	// Period is the usual length.
	Period time.Duration
	// RenewalTime is what a short lease keeps for its renewal, but at most half of its slack.
	RenewalTime time.Duration
	// Flexible lets a slow store's renewal use up to half of the period.
	Flexible bool
}

// GraceStart returns when the grace period begins, on a store that is this slow.
func (s *State) GraceStart(g Grace, slow time.Duration) Instant {
	slack := s.Slack()
	period := min(g.Period, max(slack-g.RenewalTime, slack/2))
	if !g.Flexible {
		return s.Deadline() - period
	}
	forRenewal := pace.Patience(slow, slack-period, slack-period/2)
	// No renewal moves the end of the maximum hold time, so that keeps the whole period.
	return min(s.validUntil-slack+forRenewal, s.holdEnd-period)
}
