// Package reload applies files of credentials again when their contents change. While a
// file is missing, half-written or invalid, the last valid version stays in use. A server
// polls its [Files]; a client calls a [Source] for each connection or request.
//
// It compares contents, not times or sizes, and opens each file by its path. So it
// does not matter whether a file is rewritten, renamed or reached through a new link.
package reload

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/setting"
)

// Interval is the time between two calls of [Files.Poll].
const Interval = time.Second

// maxUnsettled is the number of polls after which files that keep changing are applied anyway.
const maxUnsettled = 20

// Spec describes files that are valid only together, such as a certificate and its key.
type Spec struct {
	Paths []string
	// Apply validates the contents and puts them into use. After an error it must
	// have changed nothing.
	Apply func(contents [][]byte) error
	// Complete, if not nil, detects a half-written file that Apply would accept.
	// Its error follows the file's path.
	Complete func(content []byte) error
	// Read replaces [os.ReadFile] if it is not nil.
	Read func(path string) ([]byte, error)
	// Always applies the files even if they are unchanged, because Apply also reads others.
	Always bool
}

// PEM describes files of certificates and keys. Apply is left to the caller.
func PEM(paths ...string) Spec { return Spec{Paths: paths, Complete: certs.CheckComplete} }

// Files tracks the files of a [Spec]. It is safe for concurrent use.
type Files struct {
	spec Spec
	// pinned has the absolute form of each path, because the process may change its
	// directory, or "" for a file that can be read only once.
	pinned []string

	reading        sync.Mutex // held during I/O, which may hang
	applied, seen  version
	rejected       version
	unsettledPolls int

	mu  sync.Mutex
	err error
}

// version is the result of reading all files.
type version struct {
	contents [][]byte
	err      error
}

func (v version) equal(other version) bool {
	return slices.EqualFunc(v.contents, other.contents, bytes.Equal) && fmt.Sprint(v.err) == fmt.Sprint(other.err)
}

// Load applies the files for the first time. If only Spec.Apply fails, the result is not
// nil, and can still apply a later version.
func Load(spec Spec) (*Files, error) {
	f, first := &Files{spec: spec}, spec.Read
	if spec.Read == nil {
		f.spec.Read, first = os.ReadFile, readHidingPath
	}
	for _, path := range spec.Paths {
		content, err := first(path)
		if err != nil {
			return nil, err
		}
		f.applied.contents, f.pinned = append(f.applied.contents, content), append(f.pinned, pin(path))
	}
	f.seen = f.applied
	return f, spec.Apply(f.applied.contents)
}

// readHidingPath does not quote a path that may be a secret, given in place of its file.
func readHidingPath(path string) ([]byte, error) {
	content, err := os.ReadFile(path)
	return content, setting.HideSecret(err)
}

func (f *Files) read() version {
	v := version{contents: slices.Clone(f.applied.contents)}
	for i, path := range f.pinned {
		var err error
		switch {
		case path == "":
		case ReadOnce(path): // it has been replaced by a pipe
			err = fmt.Errorf("%s is not a regular file", f.spec.Paths[i])
		default:
			v.contents[i], err = f.spec.Read(path)
		}
		v.err = cmp.Or(v.err, err)
	}
	return v
}

// Poll applies changed files once two polls in a row have read the same contents,
// because a file that is being written may look valid. It returns an error only the
// first time that it rejects a version, but keeps trying: a certificate can become valid.
func (f *Files) Poll() (applied bool, err error) {
	f.reading.Lock()
	defer f.reading.Unlock()
	v := f.read()
	if f.unsettledPolls++; !v.equal(f.seen) && f.unsettledPolls < maxUnsettled {
		f.seen = v
		return false, nil
	}
	known := v.equal(f.rejected)
	if applied, err = f.apply(v); known {
		return applied, nil
	}
	return applied, err
}

// Reload applies changed files at once.
func (f *Files) Reload() error {
	f.reading.Lock()
	defer f.reading.Unlock()
	_, err := f.apply(f.read())
	return err
}

func (f *Files) apply(v version) (applied bool, err error) {
	f.seen, f.rejected, f.unsettledPolls = v, version{}, 0
	changed := f.spec.Always || !v.equal(f.applied)
	if changed {
		if err = cmp.Or(v.err, f.checkComplete(v, f.applied)); err == nil {
			err = f.spec.Apply(v.contents)
		}
	}
	if err == nil {
		f.applied = v
	} else {
		f.rejected = v
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.err = err
	return changed && err == nil, err
}

// checkComplete checks the files that differ from those of a previous version.
func (f *Files) checkComplete(v, previous version) error {
	for i, content := range v.contents {
		if f.spec.Complete == nil || previous.contents != nil && bytes.Equal(content, previous.contents[i]) {
			continue
		}
		if err := f.spec.Complete(content); err != nil {
			return fmt.Errorf("%s %w", f.spec.Paths[i], err)
		}
	}
	return nil
}

// Incomplete applies [Spec.Complete] to the version in use. [Load] does not, as it has
// no other version to keep.
func (f *Files) Incomplete() error {
	f.reading.Lock()
	defer f.reading.Unlock()
	return f.checkComplete(f.applied, version{})
}

// Err returns why the files on disk are not in use, or nil.
func (f *Files) Err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}
