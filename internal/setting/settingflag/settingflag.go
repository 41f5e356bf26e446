// Package settingflag applies package setting to flags.
package settingflag

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm/internal/setting"
)

// AcceptDays makes a duration flag use [setting.ParseDuration]. It ignores other flags.
func AcceptDays(flag *pflag.Flag) {
	if _, done := flag.Value.(durationValue); !done && flag.Value.Type() == "duration" {
		flag.Value = durationValue{flag.Value}
	}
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
