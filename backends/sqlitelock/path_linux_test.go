package sqlitelock_test

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/go-dlm/dlm/backends/sqlitelock"
	"github.com/go-dlm/dlm/driver"
)

// Every path to a file leads to the same locks, or is refused.
func TestOtherPathsToOneFile(t *testing.T) {
	root := mount(t, "size=4m")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	bind := func(from, to string) {
		must(unix.Mount(from, to, "", unix.MS_BIND, ""))
		t.Cleanup(func() { must(unix.Unmount(to, unix.MNT_DETACH)) })
	}
	data := filepath.Join(root, "data")
	must(errors.Join(os.MkdirAll(data+"/sub", 0o700), os.Mkdir(root+"/volume", 0o700), os.WriteFile(root+"/mounted.db", nil, 0o600),
		os.Symlink(data, root+"/link"), os.Symlink(data+"/sub", root+"/sublink")))
	t.Chdir(data)
	first := open(t, "locks.db", nil)
	bind(data, root+"/volume")
	bind(data+"/locks.db", root+"/mounted.db")
	t.Chdir(root) // the backend has not opened all its connections yet
	held := acquire(t, first, try("k", "a"))

	for _, c := range []struct{ dir, path, refusal string }{
		{dir: root, path: "data/locks.db"},
		{dir: root, path: "link/locks.db"},
		{dir: root, path: "volume/locks.db"},
		{dir: data + "/sub", path: "../locks.db"},
		{dir: root + "/link/sub", path: "../locks.db"},
		{dir: root, path: "mounted.db", refusal: "mount the directory"},
		{dir: root, path: "sublink/../locks.db", refusal: "follows a symbolic link"},
		{dir: root + "/sublink", path: "../locks.db", refusal: "follows a symbolic link"},
	} {
		t.Run(c.path, func(t *testing.T) {
			t.Chdir(c.dir)
			b, err := sqlitelock.New(c.path, nil)
			if err != nil {
				if c.refusal == "" || !errors.Is(err, driver.ErrInvalid) || !contains(err, c.refusal) {
					t.Fatalf("New: %v, want %q", err, c.refusal)
				}
				return
			}
			defer closeBackend(t, b)
			if got := refused(t, b, try("k", "b")); got.Token != held.Token || c.refusal != "" {
				t.Errorf("the holder is %+v, want token %d or the refusal %q", got, held.Token, c.refusal)
			}
		})
	}
}

// The restore is imitated by setting the counter back.
func TestTokensRiseAfterARestore(t *testing.T) {
	b := open(t, file(t), nil)
	backup, err := b.Number(t.Context(), "SELECT counter FROM meta")
	if err != nil {
		t.Fatal(err)
	}
	erased := acquire(t, b, try("k", "a"))
	release(t, b, erased)
	if err := b.Exec(t.Context(), "UPDATE meta SET counter = "+strconv.FormatInt(backup, 10)); err != nil {
		t.Fatal(err)
	}
	if next := acquire(t, b, try("k", "b")); next.Token <= erased.Token {
		t.Errorf("token %d follows %d", next.Token, erased.Token)
	}
}
