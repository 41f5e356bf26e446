package quorum

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

func patientQuorum(t *testing.T, nodes ...*fakeNode) *Backend {
	b := fakeQuorum(t, nodes...)
	b.opts.NodeTimeout, b.opts.WaitForMajority = 250*time.Millisecond, true
	return b
}

func TestSlowMajorityGrants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 3 * time.Second
		b := patientQuorum(t, votesOnce(grantedNow, 0), votesOnce(grantedNow, delay), votesOnce(unknown, 0))
		start := time.Now()
		if _, err := b.Acquire(t.Context(), request); err != nil || time.Since(start) != delay {
			t.Errorf("%v after %v, want a grant after %v", err, time.Since(start), delay)
		}
	})
}

func TestSlowMinorityGetsOnlyTheGracePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hang = 20 * time.Second
		b := patientQuorum(t, votesOnce(grantedNow, 0), votesOnce(refused, 0), votesOnce(grantedNow, hang))
		start := time.Now()
		if _, err := b.Acquire(t.Context(), request); err == nil || time.Since(start) > time.Second {
			t.Errorf("%v after %v, want a failure without the slow node", err, time.Since(start))
		}
		time.Sleep(hang)
	})
}

// slowNode takes slowTrip for each script. Like a node that has rejected the proposal, it
// votes with a token of its own, until the largest has been committed.
type slowNode struct {
	fakeNode
	mu      sync.Mutex
	scripts []string // in the order of their arrival
}

const (
	slowTrip     = 4 * time.Second
	largestToken = 9
)

func newSlowNode(status int64, token int) *slowNode {
	n := &slowNode{}
	n.vote = func() ([]any, error) {
		status, token := status, token
		seen := n.seen()
		n.run("vote")
		if status != refused && slices.Contains(seen, "vote") && !slices.Contains(seen, "rollback") {
			status = grantedBefore
			if slices.Contains(seen, "commit") {
				token = largestToken
			}
		}
		return []any{status, "1", strconv.Itoa(token), "", "0", "1", strconv.Itoa(token), "0"}, nil
	}
	n.other = func(args []any) {
		// The scripts differ in their number of arguments.
		script := map[int]string{11: "commit", 14: "release", 16: "rollback"}[len(args)]
		if script == "rollback" && args[11].(int64) > 0 {
			script = "ticket"
		}
		n.run(script)
	}
	return n
}

func (n *slowNode) run(script string) {
	n.mu.Lock()
	n.scripts = append(n.scripts, script)
	n.mu.Unlock()
	time.Sleep(slowTrip)
}

// seen returns the scripts since slowQuorum's.
func (n *slowNode) seen() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.scripts[1:])
}

// slowQuorum returns a backend that has seen how slow its nodes are.
func slowQuorum(t *testing.T, status int64) (*Backend, *slowNode) {
	first := newSlowNode(status, largestToken-2)
	b := patientQuorum(t, &first.fakeNode, &newSlowNode(status, largestToken-1).fakeNode, &newSlowNode(status, largestToken).fakeNode)
	if err := b.Release(t.Context(), driver.Lease{Key: "other", Owner: "a"}); err != nil {
		t.Fatal(err)
	}
	return b, first
}

func acquireWithin(t *testing.T, b *Backend, timeout time.Duration) (driver.Lease, error) {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	return b.Acquire(ctx, request)
}

// No call has the time for both the vote and the commit.
func TestRetryFindsTheGrantOfASlowVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 7 * time.Second
		b, node := slowQuorum(t, grantedNow)
		start := time.Now()
		if _, err := acquireWithin(t, b, timeout); !errors.Is(err, context.DeadlineExceeded) || storeerr.HadNoEffect(err) || time.Since(start) != timeout {
			t.Fatalf("%v after %v, want an unknown outcome after %v", err, time.Since(start), timeout)
		}
		lease, err := acquireWithin(t, b, timeout)
		if err != nil || lease.Token != largestToken || time.Since(start) != 3*slowTrip {
			t.Errorf("token %d, %v after %v, want %d after %v", lease.Token, err, time.Since(start), largestToken, 3*slowTrip)
		}
		time.Sleep(time.Minute)
		if want := []string{"vote", "commit", "vote"}; !slices.Equal(node.seen(), want) {
			t.Errorf("a node ran %q, want %q", node.seen(), want)
		}
	})
}

// A rollback that followed the withdrawal would restore the ticket, and a vote that went on
// would record a lease that was released.
func TestWithdrawalEndsASlowVote(t *testing.T) {
	for name, status := range map[string]int64{"granted": grantedNow, "refused": refused} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b, node := slowQuorum(t, status)
				if _, err := acquireWithin(t, b, time.Second); !errors.Is(err, context.DeadlineExceeded) {
					t.Fatalf("got %v, want a timeout", err)
				}
				if err := b.Release(t.Context(), driver.Lease{Key: request.Key, Owner: request.Owner}); err != nil {
					t.Fatal(err)
				}
				time.Sleep(20 * time.Second)
				seen := node.seen()
				after := seen[slices.Index(seen, "release"):]
				if slices.Contains(after, "commit") || slices.Contains(after, "ticket") {
					t.Errorf("a node ran %q, want no commit and no ticket after the release", seen)
				}
				b.Close()
				if len(b.owners.byID) != 0 {
					t.Error("the owner is still recorded")
				}
			})
		})
	}
}
