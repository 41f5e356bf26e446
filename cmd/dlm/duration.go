package main

import (
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/pflag"
)

var (
	bareNumber  = regexp.MustCompile(`^-?[\d.]+$`)
	leadingDays = regexp.MustCompile(`^([\d.]+)d(\d.*)?$`)
	errDuration = errors.New("must be a number of seconds or a duration such as 500ms, 10m, 1h30m or 1d")
)

// parseDuration extends [time.ParseDuration] with bare seconds and days.
func parseDuration(text string) (time.Duration, error) {
	text = strings.TrimSpace(text)
	if bareNumber.MatchString(text) {
		text += "s"
	} else if match := leadingDays.FindStringSubmatch(text); match != nil {
		// ParseDuration adds up repeated units and checks for overflow.
		text = strings.Repeat(match[1]+"h", 24) + match[2]
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		return 0, errDuration
	}
	return d, nil
}

// durationVar defines a flag that is read by parseDuration.
func durationVar(flags *pflag.FlagSet, p *time.Duration, name, short string, value time.Duration, usage string) {
	*p = value
	flags.VarP((*durationValue)(p), name, short, usage)
}

type durationValue time.Duration

func (d *durationValue) Set(text string) error {
	value, err := parseDuration(text)
	*d = durationValue(value)
	return err
}

func (d *durationValue) Type() string { return "time" }

func (d *durationValue) String() string {
	if *d == 0 {
		return "0" // pflag then leaves the default out of the help
	}
	return time.Duration(*d).String()
}
