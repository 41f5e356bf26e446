package sqlitelock

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() { dlmurl.Register(parseURL, "sqlite") }

var errRelativeURL = errors.New("the path must be absolute, with three slashes as in sqlite:///var/lib/locks.db")

func parseURL(text string, env dlmurl.Env) (*dlmurl.Store, error) {
	text, err := expandFirstElement(text, env)
	if err != nil {
		return nil, err
	}
	if rest := strings.TrimPrefix(text, "sqlite:"); rest != "" && rest[0] != '/' && rest[0] != '?' {
		return nil, errRelativeURL
	}
	u, err := storeurl.Parse(text, env)
	if err != nil {
		return nil, err
	}
	if len(u.Hosts) > 0 || u.User != nil {
		return nil, errRelativeURL
	}
	opts := &Options{LivenessWindow: u.Duration("liveness_window", minLivenessWindow, maxLivenessWindow)}
	var shared bool
	if opts.Group, shared = u.Take("group"); shared && (opts.Group == "" || u.Path == "") {
		u.Failf("parameter group needs a group and a path, as in sqlite:///var/lib/dlm/locks.db?group=ops")
	}
	store := &dlmurl.Store{Name: "sqlite", File: u.Path}
	u.Check(checkLiteral(store.File))
	if store.File == "" {
		store.File, err = defaultFile(env)
		u.Check(err)
		store.Notes = []driver.Finding{{
			Check: "default file", Server: store.File,
			Detail: "these locks are per Unix user: other users, including root, have their own file; " +
				"to share locks, use sqlite:///PATH?group=NAME",
		}}
	}
	store.Open = func(ctx context.Context) (driver.Backend, error) {
		b, err := newContext(ctx, store.File, opts)
		return storeurl.Adopt(b, err, nil)
	}
	return store, u.Finish()
}

var firstElement = regexp.MustCompile(`^sqlite:(?://)?([~$][^/?]*)/`)

// expandFirstElement handles sqlite://~/PATH and sqlite://$NAME/PATH. Nothing else is
// expanded: older versions take it literally, and would use another file.
func expandFirstElement(text string, env dlmurl.Env) (string, error) {
	match := firstElement.FindStringSubmatch(text)
	if match == nil {
		return text, nil
	}
	dir, err := setting.Expand(match[1], env)
	if err == nil && !filepath.IsAbs(dir) {
		err = errRelativeURL
	}
	return (&url.URL{Scheme: "sqlite", Path: dir}).String() + "/" + text[len(match[0]):], err
}

// checkLiteral refuses to create a directory such as /~.
func checkLiteral(path string) error {
	relative := strings.TrimLeft(path, "/")
	first, _, isDir := strings.Cut(relative, "/")
	if !isDir || !setting.NeedsExpansion(first) {
		return nil
	}
	if _, err := os.Lstat("/" + first); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return fmt.Errorf("%s is not expanded after three slashes; write sqlite://%s or an absolute path, in all processes that share the locks",
		first, relative)
}

// defaultFile returns the file in the user's state directory. The XDG base
// directory specification says to ignore a relative XDG_STATE_HOME.
func defaultFile(env dlmurl.Env) (string, error) {
	state, _ := env("XDG_STATE_HOME")
	if !filepath.IsAbs(state) {
		home, _ := env("HOME")
		if !filepath.IsAbs(home) {
			return "", errors.New("neither XDG_STATE_HOME nor HOME is an absolute path; set one, or use sqlite:///PATH")
		}
		state = filepath.Join(home, ".local", "state")
	}
	return filepath.Join(state, "dlm", "locks.db"), nil
}
