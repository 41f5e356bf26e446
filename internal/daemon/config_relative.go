package daemon

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/setting/settingflag"
)

// packagedConfigDir is where the systemd unit and the container image have their settings.
const packagedConfigDir = "/etc/dlm"

// applyFileWithPaths applies the config file, and then config-relative-paths to the
// paths that came from it.
func (c *Config) applyFileWithPaths(env dlmurl.Env) []error {
	var unset []*pflag.Flag
	c.Flags.VisitAll(func(flag *pflag.Flag) {
		if placeholder, _ := pflag.UnquoteUsage(flag); settingflag.IsPath(placeholder) && !flag.Changed {
			unset = append(unset, flag)
		}
	})
	errs := c.applyFile(env)
	if !c.configRelative {
		return errs
	}
	if c.file == "" {
		return append(errs, errors.New("config-relative-paths needs config"))
	}
	dir, err := filepath.Abs(filepath.Dir(c.file))
	if err != nil {
		return append(errs, fmt.Errorf("config: %w", err))
	}
	for _, flag := range unset {
		path, base := flag.Value.String(), dir
		if path == "" || filepath.IsAbs(path) || setting.NeedsExpansion(path) {
			continue
		}
		if flag.Name == "data-dir" {
			base, c.dataBesideConfig = dataBase(dir, packagedConfigDir, path, env), filepath.Join(dir, path)
		}
		errs = append(errs, flag.Value.Set(filepath.Join(base, path)))
	}
	return errs
}

// dataBase returns where a relative data-dir starts. A service cannot write beside its
// settings, and must find the same data when it is started by hand. Data that is
// already beside the settings is never left behind.
func dataBase(configDir, packagedDir, dataDir string, env dlmurl.Env) string {
	switch state, _ := env("STATE_DIRECTORY"); {
	case holdsNode(filepath.Join(configDir, dataDir)):
	case filepath.IsAbs(state):
		return state
	case sameFile(configDir, packagedDir):
		return filepath.Dir(packagedDataDir)
	}
	return configDir
}
