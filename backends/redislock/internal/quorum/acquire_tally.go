package quorum

import (
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

// The statuses of a ballot. All but the last come from lua/acquire.lua.
const (
	refused = iota
	grantedNow
	grantedBefore
	unknown
)

// ballot is one node's response to a vote.
type ballot struct {
	status    int64
	token     int64  // of the grant, or of the holder
	holder    string // empty unless another owner holds the key
	remaining time.Duration
	position  int
	ticket    int64 // the owner's ticket number, or 0; a grant has consumed it
	queued    bool  // the owner had that ticket before this vote
}

func readBallot(r *server.Reply, clock *nodeClock) (ballot, error) {
	status := r.Int()
	clock.observe(r.Int())
	b := ballot{status: status, token: r.Int(), holder: r.Text(), remaining: r.Duration(), position: int(r.Int()), ticket: r.Int()}
	b.queued = r.Int() == 1
	return b, r.Err()
}

func (b ballot) granted() bool { return b.status == grantedNow || b.status == grantedBefore }

// quarantined reports whether the node has lost data. It then votes again after remaining.
func (b ballot) quarantined() bool { return b.status == refused && b.holder == "" && b.remaining > 0 }

// tally evaluates the ballots that have arrived.
type tally struct {
	*round[ballot]
	majority int
	previous int64 // the token that an earlier call returned to this owner, or 0
}

func (t *tally) grants() int { return t.count(ballot.granted) }

func (t *tally) refusals() int { return len(t.values) - t.grants() }

// keepsPrevious reports whether a majority still has the earlier grant. Then nobody
// else has held the key since, and the token must stay.
func (t *tally) keepsPrevious() bool {
	return t.count(func(b ballot) bool { return b.status == grantedBefore && b.token == t.previous }) >= t.majority
}

// decided reports whether no further ballot can change the outcome.
func (t *tally) decided() bool {
	if t.grants() >= t.majority {
		return t.previous == 0 || t.keepsPrevious() || t.pending == 0
	}
	return t.grants()+t.pending < t.majority && t.hasMajority()
}

// winningToken returns the token to commit, or 0 if the vote is not won.
func (t *tally) winningToken() int64 {
	if t.grants() < t.majority || !t.decided() {
		return 0
	}
	token := t.previous
	for _, b := range t.values {
		if b.granted() && !t.keepsPrevious() {
			token = max(token, b.token)
		}
	}
	return token
}

// commonTicket returns the ticket number that a majority has, or else the largest. Either
// is behind the tickets of all earlier waiters, because majorities overlap.
func (t *tally) commonTicket() (largest int64) {
	for _, b := range t.values {
		if b.ticket != 0 && t.withTicket(b.ticket) >= t.majority {
			return b.ticket
		}
		largest = max(largest, b.ticket)
	}
	return largest
}

func (t *tally) withTicket(ticket int64) int {
	return t.count(func(b ballot) bool { return b.ticket == ticket })
}

// positionDecided reports whether no further ballot can confirm an earlier position of
// the waiter. A node that has missed its ticket creates one at the end of the queue.
func (t *tally) positionDecided() bool {
	common := t.commonTicket()
	return !slices.ContainsFunc(t.values, func(b ballot) bool {
		return b.queued && b.ticket < common && t.withTicket(b.ticket)+t.pending >= t.majority
	})
}

// support counts the nodes that name the same holder as b.
func (t *tally) support(b ballot) int {
	return t.count(func(other ballot) bool { return other.holder != "" && other.holder == b.holder })
}

// isSplit reports whether some nodes granted a lost vote and no other owner has a majority.
func (t *tally) isSplit() bool {
	return t.grants() > 0 && !slices.ContainsFunc(t.values, func(b ballot) bool { return t.support(b) >= t.majority })
}

// heldError combines the ballots of a majority.
func (t *tally) heldError() *driver.HeldError {
	held := &driver.HeldError{}
	var remaining []time.Duration
	var positions []int
	for _, b := range t.values {
		remaining = append(remaining, b.remaining)
		if b.position > 0 {
			positions = append(positions, b.position)
		}
		// A holder on fewer nodes may be one whose release has not reached them yet.
		if 2*t.support(b) > len(t.values) {
			held.Holder, held.Token = b.holder, b.token
		}
	}
	slices.Sort(remaining)
	slices.Sort(positions)
	held.Remaining = remaining[t.majority-1]
	if len(positions) > 0 {
		held.Position = positions[len(positions)/2]
	}
	if n := t.count(ballot.quarantined); n > 0 && held.Holder == "" {
		held.Reason = t.describeQuarantine(n)
	}
	return held
}

func (t *tally) describeQuarantine(nodes int) string {
	var left time.Duration
	for _, b := range t.values {
		if b.quarantined() {
			left = max(left, b.remaining)
		}
	}
	return fmt.Sprintf("at least %d of %d Redis nodes lost their data and are in quarantine for up to %v",
		nodes, len(t.results), (left + time.Second - 1).Truncate(time.Second))
}
