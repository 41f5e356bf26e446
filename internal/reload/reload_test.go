package reload_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/internal/reload"
)

// fixture is a file whose content is valid unless it begins with "bad".
type fixture struct {
	*testing.T
	*reload.Files
	path, inUse string
	lenient     bool
}

func (f *fixture) must(errs ...error) {
	f.Helper()
	if err := errors.Join(errs...); err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) write(path, content string) { f.must(os.WriteFile(path, []byte(content), 0o600)) }

func load(t *testing.T, path string) *fixture {
	f := &fixture{T: t, path: path}
	var err error
	f.Files, err = reload.Load(reload.Spec{
		Paths: []string{path},
		Apply: func(contents [][]byte) error {
			if strings.HasPrefix(string(contents[0]), "bad") && !f.lenient {
				return errors.New("invalid")
			}
			f.inUse = string(contents[0])
			return nil
		},
		Complete: func(content []byte) error {
			if strings.HasSuffix(string(content), "-") {
				return errors.New("is cut off")
			}
			return nil
		},
	})
	f.must(err)
	return f
}

// newFixture reaches the file through two links, as in a Kubernetes Secret.
func newFixture(t *testing.T) *fixture {
	f, dir := &fixture{T: t}, t.TempDir()
	f.must(os.Mkdir(dir+"/..1", 0o700), os.Symlink("..1", dir+"/..data"), os.Symlink("..data/file", dir+"/file"))
	f.write(dir+"/..1/file", "old")
	return load(t, dir+"/file")
}

// poll checks the results of some polls: "." for nothing, "A" for applied and "E" for an error.
func (f *fixture) poll(want, inUse string) {
	f.Helper()
	var got []byte
	for range want {
		switch applied, err := f.Poll(); {
		case err != nil:
			got = append(got, 'E')
		case applied:
			got = append(got, 'A')
		default:
			got = append(got, '.')
		}
	}
	if string(got) != want || f.inUse != inUse {
		f.Fatalf("got %s with %q in use, want %s with %q", got, f.inUse, want, inUse)
	}
}

func TestEveryWayToReplaceAFile(t *testing.T) {
	for name, replace := range map[string]func(f *fixture, dir string){
		"in place": func(f *fixture, _ string) { f.write(f.path, "new") },
		"same size and time": func(f *fixture, _ string) {
			info, err := os.Stat(f.path)
			f.write(f.path, "new")
			f.must(err, os.Chtimes(f.path, info.ModTime(), info.ModTime()))
		},
		"rename": func(f *fixture, dir string) {
			f.write(dir+"/next", "new")
			f.must(os.Rename(dir+"/next", f.path))
		},
		"link": func(f *fixture, dir string) {
			f.must(os.Mkdir(dir+"/..2", 0o700))
			f.write(dir+"/..2/file", "new")
			f.must(os.Symlink("..2", dir+"/..next"), os.Rename(dir+"/..next", dir+"/..data"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.poll("..", "old")
			replace(f, filepath.Dir(f.path))
			f.poll(".A..", "new")
		})
	}
}

func TestFaultIsReportedOnceAndChangesNothing(t *testing.T) {
	for want, damage := range map[string]func(f *fixture){
		"invalid":        func(f *fixture) { f.write(f.path, "bad") },
		"is cut off":     func(f *fixture) { f.write(f.path, "ne-") },
		"no such file":   func(f *fixture) { f.must(os.Remove(f.path)) },
		"is a directory": func(f *fixture) { f.must(os.Remove(f.path), os.Mkdir(f.path, 0o700)) },
	} {
		t.Run(want, func(t *testing.T) {
			f := newFixture(t)
			damage(f)
			if f.poll(".E"+strings.Repeat(".", 50), "old"); !strings.Contains(fmt.Sprint(f.Err()), want) {
				t.Errorf("the state is %v", f.Err())
			}
			f.must(os.RemoveAll(f.path))
			f.write(f.path, "old")
			f.poll("..", "old")
			f.must(f.Err())
		})
	}
}

func TestFileThatIsBeingWrittenIsNotApplied(t *testing.T) {
	f := newFixture(t)
	for _, content := range []string{"n", "ne", "new"} {
		f.write(f.path, content)
		f.poll(".", "old")
	}
	f.poll("A", "new")
}

func TestFileThatNeverSettlesIsApplied(t *testing.T) {
	f := newFixture(t)
	for i := range 19 {
		f.write(f.path, fmt.Sprint(i))
		f.poll(".", "old")
	}
	f.write(f.path, "last")
	f.poll("A", "last")
}

func TestRejectedVersionIsTriedAgain(t *testing.T) {
	f := newFixture(t)
	f.write(f.path, "bad for now")
	if f.Reload() == nil {
		t.Error("Reload accepted the file")
	}
	f.poll("..", "old")
	f.lenient = true
	f.poll("A.", "bad for now")
}

func TestPipeIsReadOnce(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	fmt.Fprint(w, "piped")
	w.Close()
	f := load(t, fmt.Sprint("/dev/fd/", r.Fd()))
	f.must(f.Reload())
	f.poll("...", "piped")
}
