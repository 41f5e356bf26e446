package daemon

import (
	"cmp"
	"fmt"
	"os"
	"os/user"
	"path/filepath"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/setting"
)

// packagedDataDir is the data directory of the systemd unit and the container image.
const packagedDataDir = "/var/lib/dlm/raft"

// holdsNode reports whether a Raft node has run in a directory.
func holdsNode(dir string) bool { return exists(filepath.Join(dir, "node.db")) }

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func sameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// loadDataDir makes data-dir absolute. A node that starts in the wrong directory
// grants keys that are held, so it refuses one that may have moved with the working
// directory, the user or a variable.
func (c *Config) loadDataDir(env dlmurl.Env) error {
	written := c.raft.Dir
	dir, err := resolveDataDir(written, env)
	if err != nil {
		return fmt.Errorf("data-dir: %w", err)
	}
	if err := checkNotBesideNode(dir); err != nil {
		return err
	}
	if c.raft.Dir = dir; dir == "" || dir == filepath.Clean(written) && c.dataBesideConfig == "" {
		return nil
	}
	c.location = newLocation(env, c.listener(), "data-dir="+filepath.Clean(cmp.Or(c.dataBesideConfig, written)), dir)
	earlier := c.location.earlier()
	if !holdsNode(dir) && c.dataBesideConfig == "" {
		earlier = append(earlier, c.likelyDataDirs(written, env)...)
	}
	for _, other := range earlier {
		if holdsNode(other) && !sameFile(other, dir) {
			return fmt.Errorf("data-dir is now %s, but there is earlier data in %s, whose locks would be granted again; "+
				"set data-dir to the absolute path %[2]s to keep them, or to %[1]s for a separate cluster", dir, other)
		}
	}
	return nil
}

// checkNotBesideNode refuses a new directory that misses a node's by one level.
func checkNotBesideNode(dir string) error {
	if dir == "" || holdsNode(dir) {
		return nil
	}
	meant := filepath.Join(dir, "raft")
	if base := filepath.Base(dir); base == "log" || base == "snapshots" {
		meant = filepath.Dir(dir)
	}
	if holdsNode(meant) {
		return fmt.Errorf("data-dir is %s, but there is earlier data in %s, whose locks would be granted again; "+
			"set data-dir to %[2]s to keep them, or to another directory for a separate cluster", dir, meant)
	}
	return nil
}

func resolveDataDir(written string, env dlmurl.Env) (string, error) {
	if written == "" {
		return cmp.Or(defaultDataDirs(env)...), nil
	}
	expand := setting.Expand
	if filepath.IsAbs(written) {
		expand = setting.Path
	}
	dir, err := expand(written, env)
	if dir != written && holdsNode(written) && !sameFile(written, dir) {
		literal, _ := filepath.Abs(written) // the working directory has just been read
		return "", fmt.Errorf("an earlier version did not expand %q, and kept its data in %s; "+
			"set data-dir to that absolute path, or stop that node and move its directory to %s", written, literal, cmp.Or(dir, "another"))
	}
	if err != nil {
		return "", err
	}
	return filepath.Abs(dir)
}

// defaultDataDirs returns the defaults that the environment allows, best first.
// None depends on the working directory.
func defaultDataDirs(env dlmurl.Env) (dirs []string) {
	for _, base := range [][2]string{{"STATE_DIRECTORY", "raft"}, {"XDG_STATE_HOME", "dlm/raft"}, {"HOME", homeStateDir + "/raft"}} {
		if dir, _ := env(base[0]); filepath.IsAbs(dir) {
			dirs = append(dirs, filepath.Join(dir, base[1]))
		}
	}
	return dirs
}

// likelyDataDirs lists where the same setting leads in other circumstances. It finds
// the data of a start that left no record of its location.
func (c *Config) likelyDataDirs(written string, env dlmurl.Env) (dirs []string) {
	bases := homeDirs(env)
	if home := accountHome(env); home != "" {
		bases = append(bases, home)
	}
	if written == "" {
		for _, home := range bases {
			dirs = append(dirs, filepath.Join(home, homeStateDir, "raft"))
		}
		return append(append(dirs, defaultDataDirs(env)...), packagedDataDir)
	}
	for _, home := range bases {
		if dir, err := setting.Expand(written, withHome(env, home)); err == nil && filepath.IsAbs(dir) {
			dirs = append(dirs, dir)
		}
	}
	if file, err := filepath.Abs(c.file); c.file != "" && err == nil {
		bases = append(bases, filepath.Dir(file))
	}
	for _, base := range append(bases, "/") { // the usual working directories
		dirs = append(dirs, filepath.Join(base, written))
	}
	return dirs
}

func withHome(env dlmurl.Env, home string) dlmurl.Env {
	return func(name string) (string, bool) {
		if name == "HOME" {
			return home, true
		}
		return env(name)
	}
}

// homeDirs returns HOME and, under sudo, the home directories of both users.
func homeDirs(env dlmurl.Env) (dirs []string) {
	if home, _ := env("HOME"); filepath.IsAbs(home) {
		dirs = append(dirs, home)
	}
	caller, _ := env("SUDO_USER")
	if caller == "" {
		return dirs
	}
	if home, _ := env("SUDO_HOME"); filepath.IsAbs(home) {
		dirs = append(dirs, home)
	} else if account, err := user.Lookup(caller); err == nil {
		dirs = append(dirs, account.HomeDir)
	}
	if home := accountHome(env); home != "" {
		dirs = append(dirs, home)
	}
	return dirs
}
