package verify

import (
	"cmp"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// minSegment is the number of grants after which a key's history is split at the
// next idle moment. Porcupine's memory is quadratic in the length of a history.
const minSegment = 200

// checkLinearizable looks for a sequential order of each key's grants and releases
// that respects capacity, token order and real time together.
//
// A grant takes effect during its call, and a release at the end of the validity
// window. Calls without a grant constrain nothing: a refusal may be due to a waiter,
// and a grant that no client learned of may end at any time.
func (t *timeline) checkLinearizable(timeout time.Duration) CheckResult {
	c := CheckResult{Name: CheckLinearizable, Status: Pass}
	deadline := time.Now().Add(timeout)
	for _, key := range t.keys {
		var lastToken int64
		for _, segment := range splitWhenIdle(t.grants[key]) {
			from := segment[0].called
			slices.SortStableFunc(segment, func(a, b *acquisition) int { return cmp.Compare(a.token, b.token) })
			result := porcupine.Unknown
			if left := time.Until(deadline); left > 0 {
				result = porcupine.CheckOperationsTimeout(lockModel(t.features.Tokens, lastToken), operations(segment), left)
			}
			switch result {
			case porcupine.Illegal:
				c.report(Fail, "%s: the %d grants from %.4fs on have no valid order", key, len(segment), from.Seconds())
			case porcupine.Unknown:
				c.report(Unknown, "%s: the search timed out after %v", key, timeout)
				return c
			}
			lastToken = segment[len(segment)-1].token
		}
	}
	return c
}

// splitWhenIdle splits grants at moments when none is pending or held.
func splitWhenIdle(grants []*acquisition) [][]*acquisition {
	grants = slices.SortedStableFunc(slices.Values(grants), func(a, b *acquisition) int { return cmp.Compare(a.called, b.called) })
	var segments [][]*acquisition
	var busyUntil time.Duration
	start := 0
	for i, a := range grants {
		if i-start >= minSegment && a.called > busyUntil {
			segments, start = append(segments, grants[start:i]), i
		}
		busyUntil = max(busyUntil, a.validTo)
	}
	return append(segments, grants[start:])
}

// lockStep is the input of an operation.
type lockStep struct {
	of      *acquisition
	release bool
	rank    int // of the token; spares the search orders that skip a token
}

func operations(byToken []*acquisition) []porcupine.Operation {
	var ops []porcupine.Operation
	for rank, a := range byToken {
		ops = append(ops, porcupine.Operation{Input: lockStep{of: a, rank: rank}, Call: int64(a.called), Return: int64(a.returned)})
		if a.used {
			ops = append(ops, porcupine.Operation{Input: lockStep{of: a, release: true}, Call: int64(a.validTo), Return: int64(a.validTo)})
		}
	}
	return ops
}

// lockState is the sequential specification of one key.
type lockState struct {
	holders   []*acquisition
	grants    int
	lastToken int64
}

func (s lockState) step(in lockStep, tokens bool) (bool, lockState) {
	if in.release {
		i := slices.Index(s.holders, in.of)
		if i >= 0 {
			s.holders = slices.Concat(s.holders[:i], s.holders[i+1:])
		}
		return i >= 0, s
	}
	if !admits(s.holders, in.of) || tokens && (in.rank != s.grants || in.of.token <= s.lastToken) {
		return false, s
	}
	s.grants, s.lastToken = s.grants+1, in.of.token
	if in.of.used {
		s.holders = append(slices.Clip(s.holders), in.of)
	}
	return true, s
}

func lockModel(tokens bool, lastToken int64) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return lockState{lastToken: lastToken} },
		Step: func(state, input, _ any) (bool, any) { return state.(lockState).step(input.(lockStep), tokens) },
		Equal: func(a, b any) bool {
			x, y := a.(lockState), b.(lockState)
			return x.grants == y.grants && x.lastToken == y.lastToken && slices.Equal(x.holders, y.holders)
		},
	}
}
