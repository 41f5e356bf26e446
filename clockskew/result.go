package clockskew

import (
	"fmt"
	"math"
	"slices"
	"time"
)

// Verdict is the conclusion of a check.
type Verdict uint8

// The verdicts. Their values are stable, so a gauge can export them.
const (
	// Unknown: there were too few valid responses, they contradict each other, or
	// the error bound is too wide.
	Unknown Verdict = iota
	// Fine: the clock is off by at most Options.MaxOffset.
	Fine
	// Skewed: the clock is off by more than Options.MaxOffset.
	Skewed
)

func (v Verdict) String() string {
	switch v {
	case Unknown:
		return "unknown"
	case Fine:
		return "fine"
	case Skewed:
		return "skewed"
	}
	return fmt.Sprintf("Verdict(%d)", uint8(v))
}

// Result is the outcome of one check. The zero value means that none has run.
type Result struct {
	Verdict Verdict
	// Offset is the correction to add to the local clock: positive if it is behind.
	// It is the median of the valid responses, clamped to the range on which they
	// agree and to 50 years. It is zero if no server responded.
	Offset time.Duration
	// Bound is the maximum error of Offset if fewer than half of the servers are
	// wrong. If the responses contradict that assumption, it covers all of them. It
	// is zero if no server responded.
	Bound time.Duration
	// Answers counts the valid responses, and Asked the servers queried. A server
	// that sent a kiss-of-death packet is skipped for a while.
	Answers, Asked int
	// Time is the local time when the check began. It has a monotonic reading, so
	// [time.Since] is correct even if the clock is skewed.
	Time time.Time
	// Errors has an entry for each server without a valid response, in the order
	// given to [New]. The caller may modify it.
	Errors []ServerError

	why string // of Unknown
}

// ServerError reports why a server gave no valid response.
type ServerError struct {
	// Server is the server as it was given to [New].
	Server string
	// Err matches [context.DeadlineExceeded] after a timeout.
	Err error
}

func (e ServerError) Error() string { return e.Server + ": " + e.Err.Error() }

// Unwrap returns Err.
func (e ServerError) Unwrap() error { return e.Err }

// OffsetSeconds returns Offset in seconds, or NaN if no server responded.
func (r Result) OffsetSeconds() float64 { return r.seconds(r.Offset) }

// BoundSeconds returns Bound in seconds, or NaN if no server responded.
func (r Result) BoundSeconds() float64 { return r.seconds(r.Bound) }

func (r Result) seconds(d time.Duration) float64 {
	if r.Answers == 0 {
		return math.NaN()
	}
	return d.Seconds()
}

// String summarizes the result.
func (r Result) String() string {
	if r.Time.IsZero() {
		return "not checked yet"
	}
	if r.Answers == 0 {
		return r.why
	}
	way := "behind"
	if r.Offset < 0 {
		way = "ahead"
	}
	s := fmt.Sprintf("%v %s, give or take %v, by %d of %d servers", short(r.Offset.Abs()), way, short(r.Bound), r.Answers, r.Asked)
	if r.why != "" {
		s += ": " + r.why
	}
	return s
}

// short rounds to three digits or so.
func short(d time.Duration) time.Duration {
	for unit := time.Duration(1); unit < time.Minute; unit *= 10 {
		if d < 1000*unit {
			return d.Round(unit)
		}
	}
	return d.Round(time.Second)
}

// far is the largest offset, so that sums of a few do not overflow. A distance of
// twice that reaches all of them.
const far = 50 * 365 * 24 * time.Hour

// answer is a valid answer: the right offset lies within distance of offset, if
// the server is right.
type answer struct{ offset, distance time.Duration }

func newAnswer(offset, distance time.Duration) answer {
	return answer{min(max(offset, -far), far), min(max(distance, 0), 2*far)}
}

func (a answer) low() time.Duration  { return a.offset - a.distance }
func (a answer) high() time.Duration { return a.offset + a.distance }

// judge fills in what the answers say. There are so many servers in all, of which
// need must answer.
//
// Let at most f servers be wrong. Of the f+1 lowest upper ends, one at least is of
// a server that is right, and so not below the right offset; neither, then, is the
// highest of them. So it is with the lower ends. The right offset lies in all
// ranges but f: if no point does, more than f are wrong.
func (r *Result) judge(answers []answer, servers, need int, limit time.Duration) {
	n := len(answers)
	r.Answers = n
	if n == 0 {
		r.why = "no server gave a valid answer"
		return
	}
	offsets, lows, highs := sorted(answers, func(a answer) time.Duration { return a.offset }),
		sorted(answers, answer.low), sorted(answers, answer.high)
	wrong := min((servers-1)/2, n-1)
	median := (offsets[(n-1)/2] + offsets[n/2]) / 2
	low, high := lows[n-1-wrong], highs[wrong]
	agreed := agreeing(answers) >= n-wrong
	if !agreed {
		low, high = lows[0], highs[n-1]
	}
	r.Offset = min(max(median, low), high)
	r.Bound = max(high-r.Offset, r.Offset-low)
	off := r.Offset.Abs()
	switch {
	case n < need:
		r.why = fmt.Sprintf("%d answers are needed", need)
	case !agreed:
		r.why = "the servers contradict each other"
	case off+r.Bound <= limit:
		r.Verdict = Fine
	case off-r.Bound > limit:
		r.Verdict = Skewed
	default:
		r.why = fmt.Sprintf("too uncertain for a limit of %v", limit)
	}
}

func sorted(answers []answer, of func(answer) time.Duration) []time.Duration {
	list := make([]time.Duration, len(answers))
	for i, a := range answers {
		list[i] = of(a)
	}
	slices.Sort(list)
	return list
}

// agreeing returns how many ranges have a point in common, at most. The lower end
// of one of them is such a point.
func agreeing(answers []answer) int {
	most := 0
	for _, a := range answers {
		count := 0
		for _, b := range answers {
			if b.low() <= a.low() && a.low() <= b.high() {
				count++
			}
		}
		most = max(most, count)
	}
	return most
}
