package daemon

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
)

// loadJournal runs after the store or the data directory is known. A default journal
// that is not possible is no error: the locks work without it.
func (c *Config) loadJournal(env dlmurl.Env) (err error) {
	switch c.journalURL {
	case "off":
		return nil
	case "":
		c.journal, c.noJournal = c.defaultJournal(env)
		return nil
	}
	if c.journal, err = history.Parse(c.journalURL, env); err != nil {
		return fmt.Errorf("journal: %w", err)
	}
	if file := c.journal.File; file != "" && c.store != nil && (file == c.store.File || sameFile(file, c.store.File)) {
		return errors.New("journal: it is the store's file, where its writes would delay locks; give it a file of its own")
	}
	return nil
}

// defaultJournal gives each daemon over another store a file beside the default data
// directory, which belongs to a Raft node.
func (c *Config) defaultJournal(env dlmurl.Env) (*history.Location, error) {
	file := filepath.Join(c.raft.Dir, "history.db")
	if c.store != nil {
		dir := cmp.Or(defaultDataDirs(env)...)
		if dir == "" {
			return nil, errors.New("there is no default directory, as HOME is not set")
		}
		file = filepath.Join(filepath.Dir(dir), fmt.Sprintf("history-%.4x.db", sha256.Sum256([]byte(c.listener()+" "+c.store.String()))))
	}
	return history.Parse((&url.URL{Scheme: "sqlite", Path: filepath.ToSlash(file)}).String(), env)
}

// restoreJournalMode makes the default journal private again. Kubernetes opens all files of
// a volume to the pod's fsGroup at each mount, and the journal refuses such a file.
func (c *Config) restoreJournalMode() {
	if c.journalURL != "" {
		return
	}
	for _, suffix := range []string{"", "-wal", "-shm"} {
		if info, err := os.Lstat(c.journal.File + suffix); err == nil && info.Mode().IsRegular() && info.Mode()&0o020 != 0 {
			_ = os.Chmod(c.journal.File+suffix, 0o600) // the journal reports a mode that stays wrong
		}
	}
}

func (c *Config) journalWarnings() []string {
	const consequence = "the server would run without a history"
	err := c.noJournal
	if c.journal != nil && c.journal.File != "" {
		if dir := filepath.Dir(c.journal.File); exists(dir) {
			err = checkWritable(c.journal.File, false)
		} else if dir != c.raft.Dir { // checkOutput has checked that one
			err = checkWritable(dir, true)
		}
	}
	if err != nil {
		return []string{fmt.Sprintf("journal: %v; %s", err, consequence)}
	}
	return nil
}
