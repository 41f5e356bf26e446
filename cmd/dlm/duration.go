package main

import (
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm/internal/setting"
)

var (
	bareNumber  = regexp.MustCompile(`^-?[\d.]+$`)
	errDuration = errors.New("must be a number of seconds or a duration such as 500ms, 10m, 1h30m or 1d")
)

// parseDuration extends [setting.ParseDuration] with the bare seconds of flock(1).
func parseDuration(text string) (time.Duration, error) {
	text = strings.TrimSpace(text)
	if bareNumber.MatchString(text) {
		text += "s"
	}
	d, err := setting.ParseDuration(text)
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
