package setting

import (
	"cmp"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"strings"
)

// Env looks up an environment variable, like [os.LookupEnv].
type Env = func(name string) (string, bool)

var (
	variable = regexp.MustCompile(`\$[A-Za-z_]\w*|\$\{[^}]*\}`)
	// expandable matches a path up to the end of the last element that Expand changes.
	expandable = regexp.MustCompile(`^(?s:.*)(?:` + variable.String() + `)[^/]*|^~[^/]*`)
)

// Path is [Expand], but keeps a path that exists as it is written. Such a name was
// meant literally, or was created by a version that did not expand it.
func Path(path string, env Env) (string, error) {
	literal := path
	if filepath.IsAbs(path) {
		literal = expandable.FindString(path) // so that new files can go into /mnt/$share
	}
	if _, err := os.Lstat(literal); err == nil && CheckPath(path) == nil {
		return path, nil
	}
	return Expand(path, env)
}

// NeedsExpansion reports whether a path begins with ~ or names a variable.
func NeedsExpansion(path string) bool { return expandable.MatchString(path) }

// Expand replaces a leading ~ or ~USER, and each $NAME and ${NAME}. Unlike a shell, it
// fails for an unknown user and an unset or empty variable, which would select
// another file. It also applies [CheckPath].
func Expand(path string, env Env) (string, error) {
	var home string
	var err error
	rest := path
	if strings.HasPrefix(path, "~") {
		first, _, _ := strings.Cut(path, "/")
		home, err = homeDir(first[1:], env)
		rest = path[len(first):]
	}
	rest = variable.ReplaceAllStringFunc(rest, func(reference string) string {
		name := strings.Trim(reference, "${}")
		value, _ := env(name)
		if value == "" {
			err = cmp.Or(err, fmt.Errorf("the variable %q is not set", name))
		}
		return value
	})
	if err := cmp.Or(CheckPath(path), CheckPath(rest)); err != nil {
		return "", err
	}
	if err != nil {
		return "", fmt.Errorf("cannot expand %q: %w; write an absolute path", path, err)
	}
	return home + rest, nil
}

func homeDir(name string, env Env) (string, error) {
	home, _ := env("HOME")
	source := "HOME"
	if name != "" {
		account, err := user.Lookup(name)
		if err != nil {
			return "", fmt.Errorf("there is no user %q", name)
		}
		home, source = account.HomeDir, "the user's home directory"
	}
	if !filepath.IsAbs(home) {
		return "", fmt.Errorf("%s is not set to an absolute path", source)
	}
	return home, nil
}
