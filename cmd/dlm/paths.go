package main

import (
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/setting/settingflag"
)

// expandPaths expands the flags and arguments that a command's help calls a file or
// a directory. No shell does so in --report=~/a.html, a unit file or a container's
// command. It changes args in place.
func (a *app) expandPaths(cmd *cobra.Command, args []string) error {
	errs := settingflag.ExpandPaths(cmd.Flags(), a.LookupEnv)
	for i, placeholder := range strings.Fields(cmd.Use)[1:] {
		if i < len(args) && settingflag.IsPath(placeholder) {
			var err error
			args[i], err = setting.Path(args[i], a.LookupEnv)
			errs = append(errs, err)
		}
	}
	if err := errors.Join(errs...); err != nil {
		return usageError("%w", err)
	}
	return nil
}
