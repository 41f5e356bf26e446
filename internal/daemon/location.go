package daemon

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/userfile"
)

// homeStateDir is relative to a home directory.
const homeStateDir = ".local/state/dlm"

// location is where a setting that is not an absolute path has led. A small file
// records it, so that the next start notices if the setting leads elsewhere.
type location struct {
	path    string
	records []string // the first that can be is written, and all are read
	// shared is the record in the account's home, for a start with another HOME. It can be "".
	shared string
}

// listener tells the nodes of one machine apart. Hosts that overlap count as one.
func (c *Config) listener() string {
	host, port, _ := net.SplitHostPort(c.listen)
	if slices.Contains([]string{"0.0.0.0", "::", "localhost", "127.0.0.1", "::1"}, host) {
		host = ""
	}
	if port == "0" {
		return c.raft.Listen
	}
	return host + ":" + port
}

// newLocation keeps one record for each setting and listener: the nodes of one
// machine may share a relative path, but not an address.
func newLocation(env dlmurl.Env, listener, written, path string) *location {
	name := fmt.Sprintf("%.8x", sha256.Sum256([]byte(listener+" "+written)))
	l := &location{path: path}
	for _, home := range homeDirs(env) {
		l.records = append(l.records, filepath.Join(home, homeStateDir, "locations", name))
	}
	for _, dir := range defaultDataDirs(env) {
		l.records = append(l.records, filepath.Join(filepath.Dir(dir), "locations", name))
	}
	if home := accountHome(env); home != "" {
		l.shared = filepath.Join(home, homeStateDir, "locations", name)
	}
	return l
}

// accountHome is a variable for tests.
var accountHome = setting.AccountHome

// earlier returns the paths that previous starts have recorded.
func (l *location) earlier() (paths []string) {
	for _, record := range slices.Concat(l.records, []string{l.shared}) {
		if data, err := os.ReadFile(record); err == nil && filepath.IsAbs(string(data)) {
			paths = append(paths, strings.TrimSuffix(string(data), "\n"))
		}
	}
	return paths
}

// save writes the first record that can be written, and the shared one if possible.
func (l *location) save() error {
	if l.shared != "" {
		_ = writeRecord(l.shared, l.path+"\n") // the account of a service often has no home
	}
	err := errors.New("HOME is not set")
	for _, record := range l.records {
		if err = writeRecord(record, l.path+"\n"); err == nil {
			break
		}
	}
	return err
}

func writeRecord(path, text string) error {
	if data, _ := os.ReadFile(path); string(data) == text {
		return nil
	}
	if err := userfile.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC|os.O_SYNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

// checkStoreFile does for a SQLite file what loadDataDir does for Raft.
func (c *Config) checkStoreFile(env dlmurl.Env) error {
	file := c.store.File
	if file == "" || strings.Contains(c.storeURL, file) {
		return nil
	}
	c.location = newLocation(env, c.listener(), "store="+c.storeURL, file)
	for _, other := range c.location.earlier() {
		if exists(other) && !sameFile(other, file) {
			return fmt.Errorf("store is now %s, but there is earlier data in %s, whose locks would be granted again; "+
				"set store to the absolute path %[2]s to keep them, or to %[1]s for separate locks", file, other)
		}
	}
	return nil
}

// noteLocation logs that the store is new, and records where it is. It runs before
// the store is opened.
func (d *daemon) noteLocation() {
	switch log := d.api.Logger; {
	case d.store == nil && !holdsNode(d.raft.Dir):
		log.Warn("the data directory is new; unless the node joins a cluster, it knows no earlier locks", "dir", d.raft.Dir)
	case d.store != nil && d.store.File != "" && !exists(d.store.File):
		log.Warn("the store's file is new, and has no earlier locks", "file", d.store.File)
	}
	if d.location == nil {
		return
	}
	if err := d.location.save(); err != nil {
		d.api.Logger.Warn("cannot record where the data is, so a start from another directory may not find it; use an absolute path",
			"path", d.location.path, "error", err)
	}
}
