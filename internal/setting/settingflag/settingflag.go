// Package settingflag applies package setting to flags.
package settingflag

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm/internal/setting"
)

// leadingZeros matches the zeros that make pflag read a number as octal.
var leadingZeros = regexp.MustCompile(`^([+-]?)0[0_]*(\d)`)

// Normalize makes a duration flag use [setting.ParseDuration], and an integer flag read
// 010 as ten. It ignores other flags.
func Normalize(flag *pflag.Flag) {
	switch flag.Value.(type) {
	case durationValue, integerValue:
		return
	}
	switch strings.TrimRight(flag.Value.Type(), "0123456789") {
	case "duration":
		flag.Value = durationValue{flag.Value}
	case "int", "uint":
		flag.Value = integerValue{flag.Value}
	}
}

type integerValue struct{ pflag.Value }

func (v integerValue) Set(text string) error {
	return v.Value.Set(leadingZeros.ReplaceAllString(setting.TrimName(text), "$1$2"))
}

type durationValue struct{ pflag.Value }

func (v durationValue) Set(text string) error {
	d, err := setting.ParseDuration(text)
	if err != nil {
		return err
	}
	return v.Value.Set(d.String())
}

// IsPath reports whether a placeholder in a help text stands for a path.
func IsPath(placeholder string) bool {
	return slices.Contains([]string{"file", "dir", "directory", "path"}, strings.ToLower(strings.Trim(placeholder, "[]")))
}

// ExpandPaths applies [setting.Path] to the string flags whose usage has a
// placeholder such as `file`, except the named ones. It returns all errors.
func ExpandPaths(flags *pflag.FlagSet, env setting.Env, except ...string) (errs []error) {
	flags.VisitAll(func(flag *pflag.Flag) {
		if placeholder, _ := pflag.UnquoteUsage(flag); !IsPath(placeholder) || flag.Value.Type() != "string" || slices.Contains(except, flag.Name) {
			return
		}
		path, err := setting.Path(flag.Value.String(), env)
		if err == nil {
			err = flag.Value.Set(path)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", flag.Name, err))
		}
	})
	return errs
}
