package timespec

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

// at returns a time in RFC 3339 as seen in a zone.
func at(t *testing.T, zone, text string) time.Time {
	t.Helper()
	location, err := time.LoadLocation(zone)
	if err != nil {
		t.Fatal(err)
	}
	instant, err := time.Parse(time.RFC3339Nano, text)
	if err != nil {
		t.Fatal(err)
	}
	return instant.In(location)
}

const (
	berlin  = "Europe/Berlin"
	morning = "2026-12-26T09:30:20.5+01:00"
	day     = 24 * time.Hour
)

func TestParse(t *testing.T) {
	for _, c := range []struct {
		zone, now, from string
		length          time.Duration
		texts           []string
	}{
		{berlin, morning, "2026-12-26T03:12:00+01:00", time.Minute, []string{
			"03:12", "3:12", "3:12am", "3:12 AM", "3:12 a.m.", "today 03:12", "Today at 3:12", "03:12 today", "2026-12-26 03:12",
			"2026/12/26, 3:12", "2026-12-26T03:12", "02:12 UTC", "02:12Z", "2:12 gmt", "03:12+01:00", "03:12 +0100", "03:12 +1",
			"03:12 UTC+1", "07:42 +05:30", "03:12 CET", "04:12 CEST", "21:12 America/New_York", "21:12 -05:00",
			" 03:12\r\n", "3:12\u202fAM", "2026-12-26\u00a003:12", "\ufeff\u200e03:12\u200b", "“03:12”", "'03:12'", "[03:12]",
			"０３：１２", "2026\u201112\u201326  03:12", "21:12 \u221205:00",
		}},
		{berlin, morning, "2026-12-25T15:12:00+01:00", time.Minute, []string{"15:12", "3:12pm", "3:12 PM", "yesterday 3:12pm", "3:12 p.m. yesterday"}},
		{berlin, morning, "2026-12-25T03:12:00+01:00", time.Minute, []string{"yesterday 03:12", "2026-12-25 03:12", "yesterday 02:12 UTC"}},
		{berlin, morning, "2026-12-26T09:30:00+01:00", time.Minute, []string{"09:30"}},
		{berlin, morning, "2026-12-25T09:31:00+01:00", time.Minute, []string{"09:31"}},
		{berlin, morning, "2026-12-26T00:00:00+01:00", time.Minute, []string{"00:00", "12am", "12:00 am"}},
		{berlin, morning, "2026-12-25T12:00:00+01:00", time.Minute, []string{"12:00", "12pm"}},
		{berlin, morning, "2026-12-26T03:12:45+01:00", time.Second, []string{
			"03:12:45", "2026-12-26T02:12:45Z", "2026-12-26t02:12:45z", "2026-12-26T03:12:45+01:00", "2026-12-26 03:12:45 +01:00",
			"2026-12-26 03:12:45 +0100 CET", "2026-12-26 03:12:45+01", "2026/12/26 03:12:45", "@1798251165",
			"Sat Dec 26 02:12:45 UTC 2026", "Sat Dec 26 03:12:45 AM CET 2026", "Sat 26 Dec 06:12:45 +04 2026", "Sat Dec 26 03:12:45 2026",
			"Sat 26 Dec 2026 03:12:45 AM CET", "Sat, 26 Dec 2026 03:12:45 +0100", "Dec 26 03:12:45", "dec 26 03:12:45",
		}},
		{berlin, "2027-01-02T09:00:00+01:00", "2026-12-06T03:12:45+01:00", time.Second, []string{"Dec  6 03:12:45", "Dec 06 03:12:45"}},
		{berlin, morning, "2024-02-29T00:00:00+01:00", day, []string{"Feb 29", "29 Feb 2024", "Feb 29, 2024"}},
		{berlin, morning, "2026-12-26T03:12:45.12+01:00", time.Millisecond, []string{"2026-12-26T02:12:45.120Z", "03:12:45,120", "@1798251165.120"}},
		{berlin, morning, "2026-12-26T03:12:45.123456789+01:00", 1, []string{"2026-12-26T02:12:45.123456789Z"}},
		{berlin, morning, "2026-12-26T09:30:20+01:00", time.Second, []string{"now", "0s"}},
		{berlin, morning, "2026-12-26T07:30:20+01:00", time.Second, []string{"2h", "2H", "2h ago", "-2h", "now-2h", "2 hours ago", "2\u00a0h", "120 min"}},
		{berlin, morning, "2026-12-26T08:00:20+01:00", time.Second, []string{"90m", "1h30m", "1.5h", "1 hour 30 minutes ago"}},
		{berlin, morning, "2026-12-25T09:30:20+01:00", time.Second, []string{"1d", "1 day ago"}},
		{berlin, morning, "2026-12-12T09:30:20+01:00", time.Second, []string{"2w", "14 days"}},
		{berlin, morning, "2026-12-25T00:00:00+01:00", day, []string{"2026-12-25", "yesterday", "2026-12-25 +01:00"}},
		{berlin, morning, "2026-12-25T00:00:00Z", day, []string{"2026-12-25 UTC"}},
		{berlin, morning, "2026-07-01T03:12:00+02:00", time.Minute, []string{"2026-7-1 03:12"}},

		// The date is that of the zone in the text.
		{"Pacific/Auckland", "2026-12-26T09:00:00+13:00", "2026-12-25T03:12:00Z", time.Minute, []string{"03:12 UTC", "today 03:12 UTC"}},
		{"Asia/Kathmandu", "2027-01-01T00:10:00+05:45", "2026-12-31T23:50:00+05:45", time.Minute, []string{"23:50"}},

		// On 25 October, Berlin has 02:30 twice. On 29 March it has none.
		{berlin, "2026-10-25T09:00:00+01:00", "2026-10-25T02:30:00+01:00", time.Minute, []string{"02:30", "today 02:30 CET"}},
		{berlin, "2026-10-25T02:10:00+01:00", "2026-10-25T02:30:00+02:00", time.Minute, []string{"02:30", "today 02:30 +02:00"}},
		{berlin, "2026-10-25T09:00:00+01:00", "2026-10-24T15:00:00+02:00", time.Minute, []string{"15:00", "yesterday 3pm"}},
		{berlin, "2026-10-26T09:00:00+01:00", "2026-10-25T00:00:00+02:00", day + time.Hour, []string{"yesterday"}},
		{berlin, "2026-03-29T09:00:00+02:00", "2026-03-28T02:30:00+01:00", time.Minute, []string{"02:30"}},
		{berlin, "2026-03-30T00:30:00+02:00", "2026-03-29T00:00:00+01:00", day - time.Hour, []string{"yesterday"}},
		{"America/Santiago", morning, "2026-09-06T01:00:00-03:00", day - time.Hour, []string{"2026-09-06"}},
	} {
		now, from := at(t, c.zone, c.now), at(t, c.zone, c.from)
		for _, text := range c.texts {
			p, err := Parse(text, now)
			if err != nil || !p.From.Equal(from) || p.To.Sub(p.From) != c.length-1 || p.From.Location() != now.Location() {
				t.Errorf("%q at %v: got %v to %v, %v; want %v for %v", text, now, p.From, p.To, err, from, c.length)
			}
		}
	}
}

func TestParseErrors(t *testing.T) {
	for want, texts := range map[string][]string{
		"such as 03:12": {
			"", " ", "3", "0312", "1798251165", "@", "@1798251165000", "@-5", "3:1", "03.12", "12/25/2026", "25.12.2026", "01/02/03", "ago", "-",
			"2h from now", "+2h", "1M", "1y", "tomorrow", "UTC", "2026-12", "2026-12-25 3", "03:12 +25:00", "03:12-04:00-05:00",
			"99999999999h", "\xff", "03:12\x00", "03:12 ../../etc/passwd", strings.Repeat("1d", 1000),
		},
		"no such time of day":   {"24:00", "03:60", "03:12:61", "13:00pm", "0am"},
		"no such date":          {"2026-02-29", "2026-25-12", "2026-00-10 03:12", "Feb 30 03:12:45", "Feb 29 2026", "Dec 25 2026 03:12 2025"},
		"unknown time zone":     {"03:12 PST", "03:12 Mars/Olympus"},
		"between 1970 and 2200": {"0001-01-01", "9999-12-31", "@99999999999", "36500d"},
		"skipped":               {"2026-03-29 02:30"},
		"add +02:00 for the first or +01:00 for the second": {"2026-10-25 02:30"},
	} {
		for _, text := range texts {
			if p, err := Parse(text, at(t, berlin, morning)); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got %v, %v; want an error with %q", text, p.From, err, want)
			}
		}
	}
}

func TestFormatIsParsedInAnyZone(t *testing.T) {
	zones := []string{"UTC", berlin, "Europe/London", "America/St_Johns", "Asia/Kathmandu", "Pacific/Kiritimati"}
	for _, writer := range zones {
		for _, reader := range zones {
			want := at(t, writer, "2026-10-25T00:30:45Z")
			if p, err := Parse(Format(want), at(t, reader, morning)); err != nil || !p.From.Equal(want) {
				t.Errorf("%q in %s: got %v, %v", Format(want), reader, p.From, err)
			}
		}
	}
}
