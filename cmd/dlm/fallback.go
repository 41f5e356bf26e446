package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/cmd/dlm/internal/runner"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/userfile"
)

// warnedSuffix names the file, beside the default store, that records a warning under --quiet.
const warnedSuffix = ".warned"

// crossHostFlags are the flags whose purpose is to divide work among hosts.
var crossHostFlags = []string{"min-hold", "takeover", "shards", "shard-file"}

// backendLookalike matches the names of variables that were probably meant as DLM_BACKEND.
var backendLookalike = regexp.MustCompile(`(?i)^(DLM|DML)[_-]?(B\w*|URL|URI|DSN|STORE(_URL)?|SERVER|ADDR\w*|(REDIS|DATABASE|LOCKS?)_URL)$`)

// fallbackCause says why the user probably meant another store than the selected one, or
// returns "".
func (a *app) fallbackCause(store *dlmurl.Store, source string) (cause, remedy string) {
	_, envSet := a.LookupEnv("DLM_BACKEND")
	parent, _ := a.LookupEnv(runner.EnvParentStore)
	switch {
	case a.backend == "" && a.globals.Changed("backend"):
		return "--backend is empty", ""
	case source != defaultSource:
		return "", ""
	case envSet:
		return "DLM_BACKEND is empty", ""
	case parent != "" && parent != store.String():
		return "the enclosing dlm run uses " + parent + ", but --backend is not inherited", "; set DLM_BACKEND or repeat --backend"
	}
	if name := a.misspeltBackend(); name != "" {
		return name + " is set, but dlm reads only DLM_BACKEND", ""
	}
	return "", ""
}

// misspeltBackend returns the name of a variable that has a store's URL and resembles
// DLM_BACKEND, or "".
func (a *app) misspeltBackend() string {
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		if value, _ := a.LookupEnv(name); backendLookalike.MatchString(name) && isStoreURL(value) {
			return name
		}
	}
	return ""
}

// warnOfFallback warns when the user probably meant another store. --quiet does
// not suppress it, because locks in the wrong store exclude nobody.
func (a *app) warnOfFallback(store *dlmurl.Store, source string) {
	if cause, remedy := a.fallbackCause(store, source); cause != "" {
		a.say("warning: %s; using %s (%v)%s", cause, source, store, remedy)
	}
}

// refuseFallback fails where warnOfFallback would warn. It is for a lock that CI jobs
// share: a missing secret is an empty variable there, and nobody reads a passing job's log.
func (a *app) refuseFallback() error {
	if a.selectsStore() {
		return nil
	}
	text, source, err := a.backendURL()
	if err != nil {
		return err
	}
	store, err := dlmurl.Parse(text, a.LookupEnv)
	if err != nil {
		return nil // opening the store reports it
	}
	if cause, _ := a.fallbackCause(store, source); cause != "" {
		return usageError("%s, so the lock would exclude only this user on this host; "+
			"set DLM_BACKEND to a store that all hosts share, or to sqlite:// if this is the only host", cause)
	}
	return nil
}

// warnOfLocalStore warns if work is to be divided among hosts, but no store was selected.
// With --quiet it warns only once, because cron mails the output of every run.
func (a *app) warnOfLocalStore(opts *lockOptions, store *dlmurl.Store) {
	i := slices.IndexFunc(crossHostFlags, opts.flags.Changed)
	if i < 0 || a.selectsStore() {
		return
	}
	if cause, _ := a.fallbackCause(store, defaultSource); cause != "" {
		return // warnOfFallback has reported it
	}
	last := ""
	if opts.quiet {
		err := createMarker(store.File + warnedSuffix)
		if errors.Is(err, fs.ErrExist) {
			return
		}
		if err == nil {
			last = "; with -q, this warning is not repeated"
		}
	}
	a.say("warning: DLM_BACKEND is not set, so --%s uses a file on this host (%s), and every other host runs the job too; "+
		"set DLM_BACKEND to a store that all hosts share, or to sqlite:// if this is the only host%s", crossHostFlags[i], store.File, last)
}

// selectsStore reports whether a flag or a variable names the store. Unlike backendURL it
// does not read DLM_BACKEND_FILE, which can be a pipe.
func (a *app) selectsStore() bool {
	text, _ := a.LookupEnv("DLM_BACKEND")
	_, inFile := a.LookupEnv("DLM_BACKEND_FILE")
	return a.backend != "" || text != "" || inFile
}

// createMarker creates an empty file. It fails with [fs.ErrExist] if there is one.
func createMarker(path string) error {
	if err := userfile.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	file, err := userfile.Create(path, 0o600)
	if err != nil {
		return err
	}
	return file.Close()
}
