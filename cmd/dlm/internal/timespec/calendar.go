package timespec

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

const monthName = `(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)`

var (
	leadingDate  = regexp.MustCompile(`(?i)^(today|yesterday|\d{4}[-/]\d\d?[-/]\d\d?)(?:,? at |,? |[t_]|$)`)
	trailingDate = regexp.MustCompile(`(?i) (today|yesterday)$`)
	// namedDate is a date as date(1) and syslog print it. The year can follow the time and the zone.
	namedDate = regexp.MustCompile(`(?i)^(?:(?:mon|tue|wed|thu|fri|sat|sun),? )?(` + monthName + ` \d\d?|\d\d? ` + monthName + `)` +
		`(?:,?( \d{4}))?(?:,? (.*?))??( \d{4})?$`)
	clockTime = regexp.MustCompile(`(?i)^(\d\d?)(?::(\d\d)(?::(\d\d)(?:[.,](\d{1,9}))?)?)?(?: ?([ap])\.? ?m\b\.?)? ?`)
	// Go prints an abbreviation after the offset.
	zoneOffset   = regexp.MustCompile(`(?i)^(?:utc|gmt)? ?([+-])(\d\d?)(?::?([0-5]\d))?(?: [a-z]{3,5}| [+-]\d+)?$`)
	abbreviation = regexp.MustCompile(`^[A-Z]{3,5}$`)
	zoneName     = regexp.MustCompile(`^[A-Za-z]+(/[\w+-]+)+$`)
)

// parseCalendar parses a date, a time of day or both, and an optional zone.
func parseCalendar(text string, now time.Time) (Period, error) {
	var date string
	if m := leadingDate.FindStringSubmatch(text); m != nil {
		date, text = m[1], text[len(m[0]):]
	} else if m := namedDate.FindStringSubmatch(text); m != nil {
		date, text = m[1]+m[2]+m[4], m[3]
	} else if m := trailingDate.FindStringSubmatch(text); m != nil {
		date, text = m[1], strings.TrimSuffix(text, m[0])
	}
	c, text, err := cutClock(text)
	if err != nil {
		return Period{}, err
	}
	if date == "" && c.precision == 0 {
		return Period{}, errSyntax
	}
	zone, err := parseZone(text, now)
	if err != nil {
		return Period{}, err
	}
	now = now.In(zone)
	if date == "" {
		return c.latest(now), nil
	}
	day, err := parseDate(date, now)
	if err != nil {
		return Period{}, err
	}
	if c.precision == 0 {
		return Period{From: startOf(day, zone), To: startOf(day.AddDate(0, 0, 1), zone).Add(-1)}, nil
	}
	switch times := instants(day.Add(c.sinceMidnight), zone); len(times) {
	case 0:
		return Period{}, errors.New("the clocks skipped that time; add UTC or an offset")
	case 1:
		return periodOf(times[0], c.precision), nil
	default:
		return Period{}, fmt.Errorf("the clocks showed that time twice; add %s for the first or %s for the second",
			times[0].Format("-07:00"), times[1].Format("-07:00"))
	}
}

// clock is a time of day. The zero value means that none was given.
type clock struct{ sinceMidnight, precision time.Duration }

// cutClock removes a time of day from the start of text.
func cutClock(text string) (c clock, rest string, err error) {
	m := clockTime.FindStringSubmatch(text)
	if m == nil {
		return clock{}, text, nil
	}
	hour, minute, second, half := number(m[1]), number(m[2]), number(m[3]), strings.ToLower(m[5])
	if m[2] == "" && half == "" {
		return clock{}, "", errSyntax
	}
	if hour > 23 || minute > 59 || second > 59 || half != "" && (hour < 1 || hour > 12) {
		return clock{}, "", errors.New("there is no such time of day")
	}
	switch half {
	case "a":
		hour %= 12
	case "p":
		hour = hour%12 + 12
	}
	fraction, precision := parseFraction(m[4])
	if m[3] == "" {
		precision = time.Minute
	}
	return clock{time.Duration(hour*3600+minute*60+second)*time.Second + fraction, precision}, text[len(m[0]):], nil
}

// latest returns the last time up to now at which the clocks of its zone showed c.
func (c clock) latest(now time.Time) Period {
	for day := dateOf(now); ; day = day.AddDate(0, 0, -1) {
		for _, t := range slices.Backward(instants(day.Add(c.sinceMidnight), now.Location())) {
			if !t.After(now) {
				p := periodOf(t, c.precision)
				p.Daily = true
				return p
			}
		}
	}
}

// dateOf returns the date of t as midnight in UTC, where all days are equally long.
func dateOf(t time.Time) time.Time {
	year, month, day := t.Date()
	return time.Date(year, month, day, 0, 0, 0, 0, time.UTC)
}

// parseDate returns a date in the form of [dateOf].
func parseDate(text string, now time.Time) (time.Time, error) {
	switch strings.ToLower(text) {
	case "today":
		return dateOf(now), nil
	case "yesterday":
		return dateOf(now).AddDate(0, 0, -1), nil
	}
	for _, layout := range []string{"2006-1-2", "Jan 2 2006", "2 Jan 2006"} {
		if day, err := time.Parse(layout, strings.ReplaceAll(text, "/", "-")); err == nil {
			return day, nil
		}
		// Without a year, it is the latest such date. Leap days are up to 8 years apart.
		for year := now.Year(); year >= now.Year()-8; year-- {
			if day, err := time.Parse(layout, fmt.Sprint(text, " ", year)); err == nil && !day.After(dateOf(now)) {
				return day, nil
			}
		}
	}
	return time.Time{}, errors.New("there is no such date; write YEAR-MONTH-DAY")
}

// instants returns the times, in order, at which the clocks of a zone show what wall
// shows in UTC. Around a change of the clocks there are none or two.
func instants(wall time.Time, zone *time.Location) (times []time.Time) {
	for _, near := range []time.Time{wall.AddDate(0, 0, -1), wall.AddDate(0, 0, 1)} {
		_, offset := near.In(zone).Zone()
		t := wall.Add(-time.Duration(offset) * time.Second).In(zone)
		if _, actual := t.Zone(); actual == offset && !slices.ContainsFunc(times, t.Equal) {
			times = append(times, t)
		}
	}
	return times
}

// startOf returns the first instant of a day. Some zones skip midnight.
func startOf(day time.Time, zone *time.Location) time.Time {
	for wall := day; ; wall = wall.Add(15 * time.Minute) {
		if times := instants(wall, zone); len(times) > 0 {
			return times[0]
		}
	}
}

func parseZone(text string, now time.Time) (*time.Location, error) {
	upper := strings.ToUpper(text)
	if m := zoneOffset.FindStringSubmatch(text); m != nil && number(m[2]) <= 14 {
		return time.FixedZone("", number(m[1]+"1")*(number(m[2])*3600+number(m[3])*60)), nil
	}
	switch {
	case text == "":
		return now.Location(), nil
	case upper == "Z", upper == "UTC", upper == "GMT":
		return time.UTC, nil
	case zoneName.MatchString(text):
		zone, _ := time.LoadLocation(text)
		if zone != nil {
			return zone, nil
		}
	case abbreviation.MatchString(upper):
		// Abbreviations are not unique, so only those of the local zone count.
		for months := 0; months < 12; months += 3 {
			if name, offset := now.AddDate(0, -months, 0).Zone(); name == upper {
				return time.FixedZone(name, offset), nil
			}
		}
	default:
		return nil, errSyntax
	}
	return nil, fmt.Errorf("unknown time zone %s; write UTC, an offset such as +01:00, or a name such as Europe/Berlin", text)
}
