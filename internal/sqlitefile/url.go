package sqlitefile

import (
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/storeurl"
)

var errRelativeURL = errors.New("the path must be absolute, with three slashes as in sqlite:///var/lib/locks.db")

// URL is a sqlite:// URL whose other parameters have not been taken yet.
type URL struct {
	*storeurl.URL
	File, Group string
}

// ParseURL parses a sqlite:// URL. One without a path means defaultName in the user's state directory.
func ParseURL(text string, env dlmurl.Env, defaultName string) (*URL, error) {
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
	group, shared := u.Take("group")
	if shared && (group == "" || u.Path == "") {
		u.Failf("parameter group needs a group and a path, as in sqlite:///var/lib/dlm/%s?group=ops", defaultName)
	}
	file := u.Path
	u.Check(checkLiteral(file))
	if file == "" {
		file, err = defaultFile(defaultName, env)
		u.Check(err)
	}
	return &URL{u, file, group}, nil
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
func defaultFile(name string, env dlmurl.Env) (string, error) {
	state, _ := env("XDG_STATE_HOME")
	if !filepath.IsAbs(state) {
		home, _ := env("HOME")
		if !filepath.IsAbs(home) {
			return "", errors.New("neither XDG_STATE_HOME nor HOME is an absolute path; set one, or use sqlite:///PATH")
		}
		state = filepath.Join(home, ".local", "state")
	}
	return filepath.Join(state, "dlm", name), nil
}
