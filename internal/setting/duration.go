// Package setting parses the durations and paths that users type, so that flags,
// variables, files and URLs accept the same forms.
package setting

import (
	"errors"
	"regexp"
	"strings"
	"time"
)

var (
	days        = regexp.MustCompile(`[\d.]+d`)
	errDuration = errors.New("must be a duration with a unit, such as 500ms, 10m, 1h30m or 1d")
)

// ParseDuration extends [time.ParseDuration] with the unit d, which is 24 hours.
func ParseDuration(text string) (time.Duration, error) {
	// ParseDuration adds up repeated units and checks for overflow.
	d, err := time.ParseDuration(days.ReplaceAllStringFunc(strings.TrimSpace(text), func(match string) string {
		return strings.Repeat(strings.TrimSuffix(match, "d")+"h", 24)
	}))
	if err != nil {
		return 0, errDuration
	}
	return d, nil
}
