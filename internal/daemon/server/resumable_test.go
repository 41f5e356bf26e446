package server_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/memlock"
)

func TestRepeatReturnsTheSameGrant(t *testing.T) {
	for name, c := range map[string]struct {
		method        string
		fields        []string
		ttl, validFor time.Duration
	}{
		"TryLock":   {"TryLock", nil, time.Minute, 59399 * time.Millisecond},
		"Acquire":   {"Acquire", nil, provisional, 7424 * time.Millisecond},
		"no wait":   {"Acquire", []string{"wait", "0s"}, provisional, 7424 * time.Millisecond},
		"short TTL": {"Acquire", []string{"ttl", "2s"}, 2 * time.Second, 1979 * time.Millisecond},
		"shared":    {"TryLock", []string{"mode", "MODE_SHARED"}, time.Minute, 59399 * time.Millisecond},
		"semaphore": {"Acquire", []string{"permits", "3"}, provisional, 7424 * time.Millisecond},
	} {
		onTwoNodes(t, name, func(t *testing.T, a, b node) {
			first := a.post(c.method, withID("x", c.fields...)).lock(t)
			for _, n := range []node{b, a} {
				time.Sleep(time.Second)
				again := n.post(c.method, withID("x", c.fields...)).lock(t)
				equal(t, "the lock", handle(again), handle(first))
				equal(t, "the id", again.GetRequestId(), requestID("x"))
				equal(t, "the TTL", again.Ttl.AsDuration(), c.ttl)
				equal(t, "the validity", again.ValidFor.AsDuration(), c.validFor)
				n.wantHeldFor(c.ttl)
			}
		})
	}
}

// The holder expires, and the next call to serve the queue is a repeat that differs from its ticket.
func TestRepeatIsNotGrantedOnTheTermsOfItsTicket(t *testing.T) {
	for _, method := range []string{"TryLock", "Acquire"} {
		for name, queued := range map[string][]string{"ttl": {"ttl", "1s"}, "mode": {"mode", "MODE_SHARED"}, "permits": {"permits", "2"}} {
			onTwoNodes(t, method+" with another "+name, func(t *testing.T, a, b node) {
				if name == "permits" {
					a.post("TryLock", `{"key":"k","ttl":"1s","permits":2}`).want(t, 200)
					a.post("TryLock", `{"key":"k","ttl":"1s","permits":2}`).want(t, 200)
				} else {
					a.post("TryLock", `{"key":"k","ttl":"1s"}`).want(t, 200)
				}
				a.post("Acquire", withID("x", append(queued, "wait", "0.001s")...)).want(t, 409)
				time.Sleep(time.Second)
				repeat := []string{"ttl", "5s"}
				if method == "Acquire" {
					repeat = append(repeat, "wait", "0s")
				}
				if r := b.post(method, withID("x", repeat...)); name == "ttl" {
					equal(t, "the TTL", r.lock(t).Ttl.AsDuration(), 5*time.Second)
					a.wantHeldFor(5 * time.Second)
				} else {
					r.want(t, 400, "REASON_INVALID")
				}
			})
		}
	}
}

func TestValidityOfAConfirmedTryLock(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *memlock.Backend, post func(string, string) reply) {
		// The confirmation starts after the responses to the attempt and its verification.
		post("TryLock", withID("x", "ttl", "3600s")).wantValidFor(t, 3564593*time.Millisecond)
	})
}

func TestCallIsShortWithALongWindow(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *memlock.Backend, post func(string, string) reply) {
		post("TryLock", lockK).want(t, 200)
		sent := time.Now()
		post("Acquire", withID("x")).want(t, 409)
		// The last attempt starts within the 5 s, or at their end.
		if got := time.Since(sent); got < 5*time.Second || got > 5*time.Second+responseDelay {
			t.Errorf("the call took %v", got)
		}
	})
}

func TestOwnerOfAnIDNeverChanges(t *testing.T) {
	onTwoNodes(t, "", func(t *testing.T, a, _ node) {
		equal(t, "the owner", a.post("TryLock", withID("x", "label", "job")).lock(t).Owner, "job/F7IFLHIMCTJKQHFG357NTHKBLX")
	})
}

func TestWaitersKeepTheirPlacesAcrossCallsAndNodes(t *testing.T) {
	onTwoNodes(t, "", func(t *testing.T, a, b node) {
		release, names := a.hold(), []string{"x", "y", "z"}
		for round := range 40 {
			sent, calls := time.Now(), make([]<-chan reply, len(names))
			for i := range names {
				if round > 0 {
					i = len(names) - 1 - i
				}
				calls[i] = []node{a, b}[(round+i)%2].begin(t.Context(), "Acquire", withID(names[i], "wait", "86400s"))
			}
			for i, call := range calls {
				held := (<-call).detail(t, 409).GetHeld()
				equal(t, "the position", int(held.Position), i+1)
				equal(t, "the time to resume", held.ResumeWithin.AsDuration(), provisional-callLength)
			}
			equal(t, "the length of the calls", time.Since(sent), callLength)
			time.Sleep(provisional - callLength - time.Nanosecond)
			a.wantWaiters(len(names))
		}
		last, first := a.begin(t.Context(), "Acquire", withID("z")), b.begin(t.Context(), "Acquire", withID("x"))
		time.Sleep(time.Second / 2) // before any poll
		release()
		(<-first).wantValidFor(t, 7919*time.Millisecond)
		a.wantHeldFor(provisional)
		(<-last).want(t, 409)
	})
}

func TestSilentCallerBlocksTheKeyForAtMostAWindow(t *testing.T) {
	for released, free := range map[time.Duration]time.Duration{
		0:                            provisional,
		time.Second:                  time.Second + provisional,
		callLength - time.Nanosecond: window - time.Nanosecond,
		callLength + time.Nanosecond: provisional, // handed over, and never confirmed
		provisional:                  provisional,
	} {
		onTwoNodes(t, fmt.Sprint("released after ", released), func(t *testing.T, a, b node) {
			release := b.hold()
			a.begin(t.Context(), "Acquire", withID("x", "ttl", "3600s"))
			time.Sleep(released)
			release()
			a.wantHeldFor(free - released)
			time.Sleep(free - released)
			b.post("TryLock", lockK).want(t, 200)
		})
	}
}

// mishaps are the ways in which a call can go, other than to a caller who reads its response.
var mishaps = map[string]func(n node, method, body string){
	"unread": func(n node, method, body string) { n.post(method, body) },
	"disconnected": func(n node, method, body string) {
		ctx, disconnect := context.WithCancel(n.t.Context())
		defer disconnect()
		n.store.afterAcquire = disconnect
		<-n.begin(ctx, method, body)
		n.store.afterAcquire = nil
	},
	"disconnected during the verification": func(n node, method, body string) {
		ctx, disconnect := context.WithCancel(n.t.Context())
		defer disconnect()
		n.store.afterAcquire = func() { n.store.afterAcquire = disconnect }
		<-n.begin(ctx, method, body)
		n.store.afterAcquire = nil
	},
	"store fails": func(n node, method, body string) {
		n.store.loseAcquires.Store(true)
		equal(n.t, "notApplied", n.post(method, body).detail(n.t, 503).NotApplied, false)
	},
	"store rolls back": func(n node, method, body string) {
		n.store.rollsBack = true
		n.post(method, body).want(n.t, 503)
	},
	"drained": func(n node, method, body string) {
		must(n.t, n.Shutdown(n.t.Context()))
		n.post(method, body)
	},
}

func TestLateDuplicateShortensNoLease(t *testing.T) {
	for mishap, call := range mishaps {
		for _, method := range []string{"TryLock", "Acquire"} {
			for _, change := range [][]string{{"ttl", "60s"}, {"ttl", "0.001s"}, {"mode", "MODE_SHARED"}, {"permits", "2"}} {
				onTwoNodes(t, fmt.Sprint(method, " ", mishap, change), func(t *testing.T, a, b node) {
					lock := a.post("Acquire", withID("x")).lock(t)
					a.post("Extend", handle(lock, "ttl", "3600s")).want(t, 200)
					time.Sleep(time.Second)
					call(b, method, withID("x", change...))
					time.Sleep(window)
					a.wantHeldFor(time.Hour - time.Second - window)
					a.post("Release", handle(lock)).want(t, 200)
				})
			}
		}
	}
}

func TestLateDuplicateOfAnEndedRequestIsProvisional(t *testing.T) {
	for ending, end := range map[string]func(node, *dlmv1.AcquireResponse){
		"released":  func(n node, lock *dlmv1.AcquireResponse) { n.post("Release", handle(lock)).want(n.t, 200) },
		"withdrawn": func(n node, _ *dlmv1.AcquireResponse) { n.post("Release", withdrawal("x")).want(n.t, 200) },
		"expired":   func(node, *dlmv1.AcquireResponse) { time.Sleep(time.Minute) },
	} {
		for _, c := range [][2]string{
			{"Acquire", "unread"},
			{"Acquire", "disconnected"},
			{"Acquire", "store fails"},
			{"TryLock", "disconnected"},
			{"TryLock", "store fails"},
			{"TryLock", "disconnected during the verification"},
		} {
			onTwoNodes(t, fmt.Sprint(ending, c), func(t *testing.T, a, b node) {
				old := a.post("TryLock", withID("x")).lock(t)
				end(a, old)
				a.wantHeldFor(0)
				mishaps[c[1]](b, c[0], withID("x"))
				a.wantHeldFor(provisional)
				a.post("Extend", handle(old, "ttl", "60s")).want(t, 400, "REASON_LOST")
				a.post("Release", handle(old)).want(t, 400, "REASON_LOST")
				equal(t, "the token", a.post("Acquire", withID("x")).lock(t).Token, old.Token+1)
			})
		}
	}
}

func TestTryLockThatCannotConfirmIsRepeated(t *testing.T) {
	onTwoNodes(t, "", func(t *testing.T, a, b node) {
		a.store.failExtends.Store(true)
		equal(t, "notApplied", a.post("TryLock", withID("x")).detail(t, 503).NotApplied, false)
		a.wantHeldFor(provisional)
		equal(t, "the token", b.post("TryLock", withID("x")).lock(t).Token, 1)
		a.wantHeldFor(time.Minute)
	})
}

func TestInterruptedCallKeepsItsPlace(t *testing.T) {
	for name, interrupt := range map[string]func(n node, disconnect func()){
		"disconnected": func(_ node, disconnect func()) { disconnect() },
		"drained":      func(n node, _ func()) { must(n.t, n.Shutdown(n.t.Context())) },
		"store fails":  func(n node, _ func()) { n.store.loseAcquires.Store(true) },
	} {
		onTwoNodes(t, name, func(t *testing.T, a, b node) {
			b.hold()
			ctx, disconnect := context.WithCancel(t.Context())
			defer disconnect()
			call := a.begin(ctx, "Acquire", withID("x"))
			b.post("Acquire", withID("y", "wait", "0.1s")).want(t, 409)
			interrupt(a, disconnect)
			equal(t, "notApplied", (<-call).detail(t, 503).NotApplied, false)
			b.post("Acquire", withID("x")).want(t, 409, `"position":1`)
		})
	}
}

func TestConcurrentCallsShareOneGrant(t *testing.T) {
	for _, sameNode := range []bool{true, false} {
		onTwoNodes(t, fmt.Sprint("same node ", sameNode), func(t *testing.T, a, b node) {
			if sameNode {
				b = a
			}
			release, sent := a.hold(), time.Now()
			stale := a.begin(t.Context(), "Acquire", withID("x"))
			time.Sleep(time.Second / 2)
			fresh := b.begin(t.Context(), "Acquire", withID("x"))
			time.Sleep(700 * time.Millisecond) // the stale call has polled
			a.wantWaiters(1)
			release()
			lock := (<-fresh).lock(t)
			equal(t, "the time of the grant", time.Since(sent), 1200*time.Millisecond)
			equal(t, "the other call's lock", handle((<-stale).lock(t)), handle(lock))
		})
	}
}

func TestWithdrawalByID(t *testing.T) {
	onTwoNodes(t, "nothing", func(t *testing.T, a, _ node) { a.post("Release", withdrawal("x")).want(t, 200) })
	onTwoNodes(t, "a waiting call", func(t *testing.T, a, b node) {
		a.hold()
		call := a.begin(t.Context(), "Acquire", withID("x", "label", "job"))
		b.post("Release", withdrawal("x", "label", "job")).want(t, 200)
		if held := (<-call).detail(t, 409).GetHeld(); held.Position != 0 || held.ResumeWithin != nil {
			t.Errorf("the call reports a place: %v", held)
		}
		a.wantWaiters(0)
	})
	onTwoNodes(t, "a hand-over", func(t *testing.T, a, b node) {
		release := a.hold()
		a.post("Acquire", withID("x")).want(t, 409)
		next := a.begin(t.Context(), "Acquire", withID("y"))
		release()
		b.post("Release", withdrawal("x")).want(t, 200)
		(<-next).wantValidFor(t, 7424*time.Millisecond)
	})
}

func TestIDGivesNoAccessToOtherRequests(t *testing.T) {
	onTwoNodes(t, "", func(t *testing.T, a, b node) {
		lock, other := a.post("TryLock", withID("x", "label", "job")).lock(t), b.as("other")
		for _, r := range []reply{
			other.post("TryLock", withID("x", "label", "job")).want(t, 409),
			other.post("Acquire", withID("x", "label", "job")).want(t, 409),
			other.post("Release", withdrawal("x", "label", "job")).want(t, 200),
			other.post("Release", handle(lock)).want(t, 400, "REASON_LOST"),
			other.post("Extend", `{"locks":[`+handle(lock, "ttl", "3600s")+`]}`).want(t, 200, "REASON_LOST"),
			other.post("Get", `{"key":"k"}`).want(t, 200, lock.Owner),
			other.post("List", `{}`).want(t, 200, lock.Owner),
			b.post("TryLock", withID("y", "label", "job")).want(t, 409),
			b.post("TryLock", withID("x", "label", "another")).want(t, 409),
			b.post("Release", withdrawal("x")).want(t, 200),
			b.post("TryLock", withID("x", "label", "job", "mode", "MODE_SHARED")).want(t, 400, "another mode"),
			b.post("TryLock", withID("x", "label", "job", "permits", "2")).want(t, 400, "another limit"),
		} {
			if strings.Contains(r.body, requestID("x")) {
				t.Errorf("the id is revealed: %s", r.body)
			}
		}
		if b.post("TryLock", withID("x", "label", "job", "key", "k2")).lock(t).Owner == lock.Owner {
			t.Error("two keys have one owner")
		}
		a.wantHeldFor(time.Minute - callLength)
	})
}

func TestResumableInput(t *testing.T) {
	onTwoNodes(t, "", func(t *testing.T, a, _ node) {
		for _, c := range [][3]string{
			{"TryLock", withID("", "requestId", "1"), "at least 16"},
			{"Acquire", withID("", "requestId", strings.Repeat("x", 15)), "at least 16"},
			{"Release", withdrawal("", "requestId", "1"), "at least 16"},
			{"Acquire", withID(strings.Repeat("x", 112)), "at most 128"},
			{"Acquire", withID("a b"), "request_id must not have spaces"},
			{"Acquire", withID("x", "wait", "-1s"), "wait is -1s"},
			{"Acquire", withID("x", "ttl", "61s"), "max-ttl"},
			{"Acquire", withID("x", "ttl", "29s"), "min-ttl"},
			{"TryLock", withID("x", "ttl", "1s"), "min-ttl"},
			{"Release", withdrawal("x", "token", "1"), "either owner and token"},
			{"Release", withdrawal("x", "owner", "o"), "either owner and token"},
			{"Release", withdrawal("x", "label", "a b"), "label must not"},
			{"Release", withdrawal("x", "key", ""), "key"},
			{"Release", `{"key":"k","owner":"o","token":1,"label":"job"}`, "either owner and token"},
			{"Extend", `{"ttl":"1s","locks":[{}]}`, "belong in its entries"},
			{"Extend", `{"locks":[{}` + strings.Repeat(",{}", 256) + `]}`, "at most 256"},
		} {
			a.post(c[0], c[1]).want(t, 400, "REASON_INVALID", c[2])
		}
		a.wantHeldFor(0)
		a.post("Acquire", withID("x")).want(t, 200)
		a.wantHeldFor(provisional) // below min-ttl
	}, "min-ttl: 30s", "max-ttl: 1m")
}

func TestQuotasCountARequestOnce(t *testing.T) {
	onTwoNodes(t, "", func(t *testing.T, a, b node) {
		release := b.hold()
		for range 10 {
			a.post("Acquire", withID("x")).want(t, 409)
			a.wantMetrics("dlm_server_locks 1", "dlm_server_waiters 1")
		}
		a.post("Acquire", withID("y")).want(t, 429, "REASON_QUOTA_EXCEEDED")
		a.post("Release", withdrawal("x")).want(t, 200)
		a.wantMetrics("dlm_server_locks 0", "dlm_server_waiters 0")
		release()
		for _, method := range []string{"Acquire", "TryLock", "Acquire"} {
			a.post(method, withID("y")).want(t, 200)
			a.wantMetrics("dlm_server_locks 1", "dlm_server_waiters 0")
		}
	}, "max-locks: 1", "max-waiters: 1", "rate: 0.001", "burst: 2")
}

func TestExtendMany(t *testing.T) {
	onTwoNodes(t, "", func(t *testing.T, a, b node) {
		lock, gone := a.post("Acquire", withID("x")).lock(t), a.post("TryLock", `{"key":"k2","ttl":"1s"}`).lock(t)
		time.Sleep(time.Second)
		locks := `{"locks":[` + strings.Join([]string{
			handle(lock, "ttl", "3600s", "token", "0"), handle(gone, "ttl", "60s"), handle(lock, "ttl", "100s"), handle(lock), "{}", handle(lock, "ttl", "10s"),
		}, ",") + `]}`
		results := strings.Split(b.post("Extend", locks).want(t, 200).body, "},{")
		equal(t, "the number of results", len(results), 6)
		for i, want := range []string{"token is missing", "REASON_LOST", `"validFor":"98.999s"`, "REASON_INVALID", "token is missing", `"validFor":"9.899s"`} {
			daemontest.WantText(t, results[i], want)
		}
		a.wantHeldFor(100 * time.Second)

		b.store.failExtends.Store(true)
		equal(t, "the number of store failures", strings.Count(b.post("Extend", locks).want(t, 200).body, "REASON_UNAVAILABLE"), 3)
	})
}

func TestFailedWithdrawalIsRetried(t *testing.T) {
	const pause, life, workers, queued = 250 * time.Millisecond, time.Hour, 16, 4096
	fail := func(n node, method, key string) {
		n.store.loseAcquires.Store(true)
		n.store.failReleases.Store(true)
		n.post(method, object("key", key, "ttl", "7200s")).want(n.t, 503, "could not be withdrawn")
	}
	for _, method := range []string{"TryLock", "Acquire"} {
		onTwoNodes(t, method, func(t *testing.T, a, _ node) {
			fail(a, method, "k")
			time.Sleep(time.Minute)
			synctest.Wait()
			equal(t, "the number of holders", len(a.inspect().Holders), 1)
			a.store.failReleases.Store(false)
			time.Sleep(pause)
			synctest.Wait()
			a.wantHeldFor(0)
			a.wantMetrics("dlm_server_locks 0", "dlm_server_abandoned_withdrawals_total 0")
		})
	}
	onTwoNodes(t, "for a limited time", func(t *testing.T, a, _ node) {
		fail(a, "TryLock", "k")
		time.Sleep(life - time.Nanosecond)
		a.wantMetrics("dlm_server_abandoned_withdrawals_total 0")
		time.Sleep(time.Nanosecond)
		synctest.Wait()
		a.wantMetrics("dlm_server_abandoned_withdrawals_total 1")
		attempts := a.store.releases.Load()
		time.Sleep(life)
		equal(t, "the number of attempts", a.store.releases.Load(), attempts)
	})
	onTwoNodes(t, "for a limited number", func(t *testing.T, a, _ node) {
		for i := range workers + queued + 1 {
			fail(a, "TryLock", fmt.Sprint(i))
		}
		a.store.failReleases.Store(false)
		time.Sleep(pause)
		synctest.Wait()
		a.wantMetrics("dlm_server_locks 1", "dlm_server_abandoned_withdrawals_total 1")
	})
}
