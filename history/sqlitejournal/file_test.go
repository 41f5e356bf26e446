package sqlitejournal_test

import (
	"database/sql"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/history"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func record(t *testing.T, url, key string) error {
	t.Helper()
	r, err := history.Open(url, nil)
	check(t, err)
	r.End(history.Hold{Key: key})
	return r.Close(t.Context())
}

func wantKeys(t *testing.T, r history.Reader, want ...string) {
	t.Helper()
	page, err := r.History(t.Context(), history.Query{})
	check(t, err)
	if !slices.EqualFunc(page.Holds, want, func(h history.Hold, key string) bool { return h.Key == key }) {
		t.Errorf("holds %+v, want %q", page.Holds, want)
	}
}

func wantFiles(t *testing.T, dir string, n int) {
	t.Helper()
	if files, err := os.ReadDir(dir); err != nil || len(files) != n {
		t.Errorf("files %v, %v; want %d", files, err, n)
	}
}

func TestReadingCreatesNothing(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "sub", "history.db")
	if _, err := history.OpenReader(t.Context(), path); !errors.Is(err, history.ErrNoJournal) {
		t.Errorf("missing file: %v", err)
	}
	wantFiles(t, dir, 0)

	check(t, record(t, path, "a"))
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("Stat: %v, %v", info, err)
	}
	check(t, os.Chmod(path, 0o400))
	j, err := history.OpenReader(t.Context(), path)
	check(t, err)
	defer j.Close()
	wantKeys(t, j, "a")
	wantFiles(t, filepath.Dir(path), 1)

	check(t, os.Chmod(path, 0o600))
	check(t, record(t, path, "b"))
	wantKeys(t, j, "b", "a")
}

func TestOtherFilesAreLeftAlone(t *testing.T) {
	text, foreign := filepath.Join(t.TempDir(), "notes"), filepath.Join(t.TempDir(), "locks.db")
	check(t, os.WriteFile(text, []byte(strings.Repeat("text ", 100)), 0o600))
	db, err := sql.Open("sqlite", foreign)
	check(t, err)
	_, err = db.ExecContext(t.Context(), "CREATE TABLE holds (x)")
	check(t, errors.Join(err, db.Close(), os.Chmod(foreign, 0o600)))

	for path, want := range map[string]string{text: "not a database", foreign: "not a journal"} {
		before, err := os.ReadFile(path)
		check(t, err)
		_, readErr := history.OpenReader(t.Context(), path)
		for _, err := range []error{readErr, record(t, path, "k")} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want %q", path, err, want)
			}
		}
		if after, err := os.ReadFile(path); err != nil || !slices.Equal(before, after) {
			t.Errorf("%s has changed: %v", path, err)
		}
	}
}

func TestRemovedFileIsCreatedAgain(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "sub")
	r, err := history.Open(filepath.Join(dir, "history.db"), nil)
	check(t, err)
	r.End(history.Hold{Key: "a"})
	check(t, r.Flush(t.Context()))
	check(t, os.RemoveAll(dir))
	r.End(history.Hold{Key: "b"})
	check(t, r.Close(t.Context()))
	j, err := history.OpenReader(t.Context(), filepath.Join(dir, "history.db"))
	check(t, err)
	defer j.Close()
	wantKeys(t, j, "b")
}
