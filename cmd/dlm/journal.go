package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/sqlitefile"
)

const (
	envJournal     = "DLM_JOURNAL"
	envJournalFile = "DLM_JOURNAL_FILE"
	// journalSuffix turns the path of a SQLite store into that of its journal.
	journalSuffix = ".history"
	journalAdvice = "set DLM_JOURNAL or --journal to a SQLite file or a postgres:// or mysql:// URL, wherever dlm takes locks and for dlm history"
)

var errJournalOff = errors.New("the journal is off")

// journal is the selected journal. Its URL is read and parsed on first use, so that neither
// a mistake in it nor a slow file keeps dlm from locking.
type journal struct {
	env      dlmurl.Env
	text     string // the URL, or the path of a file that contains it
	source   string // the flag or variable; empty for the default
	lockFile string // for the default, the store's file
	location atomic.Pointer[history.Location]
}

// namedJournal returns the journal that the flag or a variable names, or nil. It may be off.
func (a *app) namedJournal() *journal {
	if a.journalURL != "" {
		return &journal{env: a.LookupEnv, text: a.journalURL, source: "--journal"}
	}
	for _, name := range []string{envJournal, envJournalFile} {
		if text, _ := a.LookupEnv(name); text != "" {
			return &journal{env: a.LookupEnv, text: text, source: name}
		}
	}
	return nil
}

// journalFor returns the journal of a store, or nil if it has none or it is off.
func (a *app) journalFor(store *dlmurl.Store) *journal {
	j := a.namedJournal()
	switch {
	case j == nil && store.Name == "sqlite":
		return &journal{env: a.LookupEnv, lockFile: store.File}
	case j == nil, isOff(j.text):
		return nil
	}
	return j
}

// journalIsOff reports whether the user has turned recording off.
func (a *app) journalIsOff() bool {
	j := a.namedJournal()
	return j != nil && isOff(j.text)
}

func isOff(text string) bool { return strings.EqualFold(strings.Trim(text, " \t\r\n\"'"), "off") }

// doesNotFit reports whether err says that the default journal has no room on the store's
// file system at all. That is no fault: nobody asked for this journal, and nobody can make room.
func (j *journal) doesNotFit(err error) bool {
	return j.lockFile != "" && errors.Is(err, sqlitefile.ErrSmallDisk)
}

// String names the journal without secrets.
func (j *journal) String() string {
	if loc := j.location.Load(); loc != nil {
		return loc.String()
	}
	if j.lockFile != "" {
		return "sqlite at " + j.lockFile + journalSuffix
	}
	return j.source
}

// locate parses the URL.
func (j *journal) locate() (*history.Location, error) {
	if loc := j.location.Load(); loc != nil {
		return loc, nil
	}
	text := j.text
	if j.lockFile != "" {
		text = defaultJournalURL(j.lockFile)
	} else if j.source == envJournalFile {
		var err error
		if text, err = readURLFile(text, j.env); err != nil {
			return nil, fmt.Errorf("%w: %w", dlmurl.ErrFile, err)
		}
	}
	if isOff(text) {
		return nil, errJournalOff
	}
	loc, err := history.Parse(text, j.env)
	if err != nil {
		return nil, err
	}
	j.location.Store(loc)
	return loc, nil
}

// defaultJournalURL names the journal beside a SQLite store, for the group that shares the store.
func defaultJournalURL(lockFile string) string {
	u := url.URL{Scheme: "sqlite", Path: lockFile + journalSuffix}
	if stat := new(syscall.Stat_t); syscall.Stat(lockFile, stat) == nil && stat.Mode&syscall.S_IWGRP != 0 {
		u.RawQuery = fmt.Sprint("group=", stat.Gid)
	}
	return u.String()
}

func (j *journal) open(ctx context.Context, access history.Access) (history.Journal, error) {
	loc, err := j.locate()
	if err != nil {
		return nil, err
	}
	if j.lockFile != "" && access == history.ReadWrite {
		createForOwner(loc.File, j.lockFile)
	}
	return loc.Open(ctx, access)
}

// createForOwner keeps root from creating a journal that the owner of the lock file cannot use.
// It ignores errors, which opening the journal then reports.
func createForOwner(path, lockFile string) {
	var stat syscall.Stat_t
	if os.Geteuid() != 0 || syscall.Stat(lockFile, &stat) != nil || stat.Uid == 0 || stat.Mode&syscall.S_IWGRP != 0 {
		return
	}
	if f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err == nil {
		_ = errors.Join(f.Chown(int(stat.Uid), int(stat.Gid)), f.Close())
	}
}
