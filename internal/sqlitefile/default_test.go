package sqlitefile

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/testskip"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newAccount returns a directory in which "account" is the user's home, and "other" another one.
func newAccount(t *testing.T) string {
	root, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	must(t, os.Mkdir(root+"/account", 0o700))
	must(t, os.Mkdir(root+"/other", 0o700))
	accountHome = func(dlmurl.Env) string { return root + "/account" }
	t.Cleanup(func() { accountHome = setting.AccountHome })
	return root
}

// start does what a process does with the variables, in which @ stands for root.
func start(t *testing.T, root, variables string) Default {
	env := func(name string) (string, bool) {
		for pair := range strings.FieldsSeq(strings.ReplaceAll(variables, "@", root)) {
			if value, ok := strings.CutPrefix(pair, name+"="); ok {
				return value, true
			}
		}
		return "", false
	}
	u, err := ParseURL("sqlite://", env, "locks.db")
	must(t, err)
	_, _, err = Prepare(u.File, "")
	must(t, err)
	d := NewDefault(u.File, env)
	d.Announce()
	return d
}

func TestDefaultFilesFindEachOther(t *testing.T) {
	environments := []string{
		"HOME=@/account", "HOME=@/account XDG_STATE_HOME=@/x", "HOME=@/account XDG_STATE_HOME=@/y",
		"HOME=@/other", "HOME=@/other XDG_STATE_HOME=@/x", "XDG_STATE_HOME=@/z",
		"HOME=@/account XDG_STATE_HOME=@/account/.local/state", "HOME=@/account XDG_STATE_HOME=@/link",
	}
	for _, first := range environments {
		for _, second := range environments {
			root := newAccount(t)
			must(t, os.Mkdir(root+"/x", 0o700))
			must(t, os.Symlink(root+"/x", root+"/link"))
			a, b := start(t, root, first), start(t, root, second)
			for _, pair := range [][2]Default{{a, b}, {b, a}} {
				own, _ := filepath.EvalSymlinks(pair[0].file)
				other, _ := filepath.EvalSymlinks(pair[1].file)
				want := slices.DeleteFunc([]string{other}, func(file string) bool { return file == own })
				if got := pair[0].Others(); !slices.Equal(got, want) {
					t.Errorf("%s, then %s: %s finds %q, want %q", first, second, own, got, want)
				}
			}
		}
	}
}

func TestDeletedDefaultFileIsForgotten(t *testing.T) {
	root := newAccount(t)
	must(t, os.Remove(start(t, root, "HOME=@/account XDG_STATE_HOME=@/x").file))
	d := start(t, root, "HOME=@/account")
	if others, links := d.Others(), d.links(root+"/account"); len(others)+len(links) > 0 {
		t.Errorf("found %q and the links %q", others, links)
	}
}

func TestAnotherUsersFileIsNotRoots(t *testing.T) {
	root := newAccount(t)
	if os.Chown(root+"/other", 60001, 60001) != nil {
		testskip.Skip(t, "needs root to give a file to another user")
	}
	start(t, root, "HOME=@/other")
	if others := start(t, root, "HOME=@/account").Others(); len(others) > 0 {
		t.Errorf("root is warned of %q", others)
	}
}

func TestNoHomeIsCreated(t *testing.T) {
	root := newAccount(t)
	start(t, root, "HOME=@/missing XDG_STATE_HOME=@/x")
	if _, err := os.Stat(root + "/missing"); !os.IsNotExist(err) {
		t.Errorf("the home directory: %v, want it to be missing", err)
	}
}
