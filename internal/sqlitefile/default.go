package sqlitefile

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/setting"
)

const (
	// homeStateDir has the default files if XDG_STATE_HOME is not set.
	homeStateDir = ".local/state/dlm"
	// linksDir, within it, has a symbolic link to each default file that is elsewhere.
	linksDir = "default-files"
)

// accountHome is a variable for tests.
var accountHome = setting.AccountHome

// Default is the default file of one process. Its path depends on XDG_STATE_HOME and HOME, so
// a user's login shell and cron jobs can have different ones, whose locks do not exclude each
// other. The path cannot be made independent of them, because processes of older versions
// would keep theirs. So the processes find each other through the home directories.
type Default struct {
	file  string
	homes []string
}

// NewDefault describes the file of a URL without a path.
func NewDefault(file string, env dlmurl.Env) Default {
	home, _ := env("HOME")
	homes := slices.DeleteFunc([]string{home, accountHome(env)}, func(dir string) bool { return !filepath.IsAbs(dir) })
	return Default{file, slices.Compact(homes)}
}

// Announce lets the user's other processes find the file, which must exist. It removes links
// to files that are gone. Errors are ignored: the locks work without a writable home.
func (d Default) Announce() {
	if info, err := os.Stat(d.file); err != nil || !ownedByUser(info) {
		return // root is using another user's file
	}
	for _, home := range d.homes {
		for _, link := range d.links(home) {
			if _, err := os.Stat(link); os.IsNotExist(err) {
				_ = os.Remove(link)
			}
		}
		// Under sudo, HOME can be another user's, who could not use what root creates there.
		info, err := os.Stat(home)
		if err != nil || !ownedByUser(info) || sameFile(d.plainFile(home), d.file) {
			continue
		}
		dir := filepath.Join(home, homeStateDir, linksDir)
		if os.MkdirAll(dir, 0o700) == nil {
			_ = os.Symlink(d.file, filepath.Join(dir, fmt.Sprintf("%.8x", sha256.Sum256([]byte(d.file)))))
		}
	}
}

// Others returns the files that are the default in other environments of the same user.
func (d Default) Others() (others []string) {
	for _, home := range d.homes {
		for _, path := range append(d.links(home), d.plainFile(home)) {
			other, err := filepath.EvalSymlinks(path)
			if err == nil && !sameFile(other, d.file) && !slices.Contains(others, other) {
				others = append(others, other)
			}
		}
	}
	return others
}

// plainFile is the default for a home directory without XDG_STATE_HOME. It needs no link.
func (d Default) plainFile(home string) string {
	return filepath.Join(home, homeStateDir, filepath.Base(d.file))
}

func (Default) links(home string) (links []string) {
	dir := filepath.Join(home, homeStateDir, linksDir)
	entries, _ := os.ReadDir(dir) // it exists only after an announcement
	for _, entry := range entries {
		links = append(links, filepath.Join(dir, entry.Name()))
	}
	return links
}

func sameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}
