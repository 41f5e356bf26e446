// Package timespec parses past times as people type them, such as 03:12, 2h ago or
// 2026-12-25 03:12 UTC.
package timespec

import (
	"cmp"
	"errors"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/go-dlm/dlm/internal/setting"
)

// Period is the time that a text names, to the precision that it was written with:
// 03:12 is a whole minute, and a date a whole day.
type Period struct {
	// From and To are its first and last nanosecond.
	From, To time.Time
	// Daily reports a time of day without a date.
	Daily bool
}

func periodOf(from time.Time, length time.Duration) Period {
	return Period{From: from, To: from.Add(length - 1)}
}

// maxLen is far above the length of any valid text.
const maxLen = 200

var errSyntax = errors.New("write a time such as 03:12, 3:12pm, 2h, 'yesterday 03:12', 2026-12-25, " +
	"'2026-12-25 03:12 UTC', 2026-12-25T03:12:45+01:00 or @1798168320")

// Parse returns the period that text names. A time of day without a date is the latest
// one that began by now. The default zone, and that of the result, is the zone of now.
func Parse(text string, now time.Time) (Period, error) {
	if len(text) > maxLen {
		return Period{}, errSyntax
	}
	p, err := parse(normalize(text), now)
	if err != nil {
		return Period{}, err
	}
	if year := p.From.Year(); year < 1969 || year > 2200 {
		return Period{}, errors.New("the year must be between 1970 and 2200")
	}
	p.From, p.To = p.From.In(now.Location()), p.To.In(now.Location())
	return p, nil
}

// Format returns the date, time and zone of t, in a form that [Parse] reads on any machine.
func Format(t time.Time) string {
	if _, offset := t.Zone(); offset == 0 {
		return t.Format(time.DateTime) + " UTC"
	}
	return t.Format(time.DateTime + " -07:00")
}

var unixSeconds = regexp.MustCompile(`^@ ?(\d{1,11})(?:\.(\d{1,9}))?$`)

func parse(text string, now time.Time) (Period, error) {
	if m := unixSeconds.FindStringSubmatch(text); m != nil {
		seconds, _ := strconv.ParseInt(m[1], 10, 64)
		fraction, precision := parseFraction(m[2])
		return periodOf(time.Unix(seconds, int64(fraction)), precision), nil
	}
	if age, ok := parseAge(text); ok {
		return periodOf(now.Add(-age).Truncate(time.Second), time.Second), nil
	}
	return parseCalendar(text, now)
}

// normalize undoes what editors, chats and input methods do to copied text.
func normalize(text string) string {
	text = strings.Map(func(r rune) rune {
		switch {
		case unicode.Is(unicode.Cf, r): // zero-width and bidirectional marks
			return -1
		case unicode.Is(unicode.Pd, r), r == '−':
			return '-'
		case r == '∶':
			return ':'
		case r >= '！' && r <= '～':
			return r - '！' + '!'
		}
		return r
	}, text)
	return strings.Trim(strings.Join(strings.Fields(text), " "), " \"'`“”‘’[],")
}

// parseFraction returns the value and the precision of the digits after a second's decimal point.
func parseFraction(digits string) (value, precision time.Duration) {
	precision = time.Second
	for range digits {
		precision /= 10
	}
	return time.Duration(number(digits)) * precision, precision
}

// number returns the value of a few digits, or 0 for none.
func number(digits string) int {
	n, _ := strconv.Atoi(digits)
	return n
}

var (
	agePart  = regexp.MustCompile(`^(\d+(?:\.\d+)?) ?([a-zA-Z]+) ?`)
	ageWords = regexp.MustCompile(`(?i)^(?:now ?)?- ?| ?ago$`)
	ageUnits = map[string]string{
		"ms": "ms", "s": "s", "sec": "s", "second": "s", "m": "m", "min": "m", "minute": "m",
		"h": "h", "hr": "h", "hour": "h", "d": "d", "day": "d", "w": "w", "week": "w",
	}
)

// parseAge parses now, 2h, -2h, 1h30m and 2 hours ago.
func parseAge(text string) (time.Duration, bool) {
	if strings.EqualFold(text, "now") {
		return 0, true
	}
	var duration strings.Builder
	for text = ageWords.ReplaceAllString(text, ""); text != ""; {
		m := agePart.FindStringSubmatch(text)
		if m == nil || m[2] == "M" { // which many tools read as months
			return 0, false
		}
		word := strings.ToLower(m[2])
		switch unit := cmp.Or(ageUnits[word], ageUnits[strings.TrimSuffix(word, "s")]); unit {
		case "":
			return 0, false
		case "w":
			duration.WriteString(strings.Repeat(m[1]+"d", 7))
		default:
			duration.WriteString(m[1] + unit)
		}
		text = text[len(m[0]):]
	}
	age, err := setting.ParseDuration(duration.String())
	return age, err == nil
}
