package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
)

// noOptimisation is an entry of GOFLAGS. Compiling takes most of the time.
const noOptimisation = "'-gcflags=github.com/go-dlm/dlm/...=-N -l -dwarf=false'"

// A build is the repository with some files replaced. It is safe for concurrent use.
type build struct {
	root, dir string

	mu       sync.Mutex
	binaries map[string]func() (string, error) // by package
}

// newBuild replaces files, given by their path relative to root. root must be absolute.
func newBuild(root string, files map[string]string) (_ *build, err error) {
	dir, err := os.MkdirTemp("", "dlm-mutant-")
	if err != nil {
		return nil, err
	}
	b := &build{root: root, dir: dir, binaries: make(map[string]func() (string, error))}
	defer func() {
		if err != nil {
			b.close()
		}
	}()
	replace := make(map[string]string)
	for file, content := range files {
		path := filepath.Join(dir, strconv.Itoa(len(replace))+"-"+filepath.Base(file))
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			return nil, err
		}
		replace[filepath.Join(root, file)] = path
	}
	overlay, err := json.Marshal(struct{ Replace map[string]string }{replace})
	if err != nil {
		return nil, err
	}
	return b, os.WriteFile(b.overlay(), overlay, 0o600)
}

func (b *build) close() { _ = os.RemoveAll(b.dir) }

func (b *build) overlay() string { return filepath.Join(b.dir, "overlay.json") }

// command returns a command under which the go command sees the replaced files.
func (b *build) command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = b.root
	cmd.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" "+noOptimisation+" -overlay="+b.overlay())
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	return cmd
}

// testBinary builds the tests of a package once, and returns their path.
//
// The race detector is off: a mutant must be caught by an assertion.
func (b *build) testBinary(ctx context.Context, pkg string) (string, error) {
	b.mu.Lock()
	if b.binaries[pkg] == nil {
		path := filepath.Join(b.dir, strconv.Itoa(len(b.binaries))+".test")
		b.binaries[pkg] = sync.OnceValues(func() (string, error) {
			out, err := b.command(ctx, "go", "test", "-c", "-o", path, "-vet=off", "-ldflags=-s -w", pkg).CombinedOutput()
			if err != nil {
				return "", fmt.Errorf("%w: %w\n%s", errBuild, err, out)
			}
			return path, nil
		})
	}
	binary := b.binaries[pkg]
	b.mu.Unlock()
	return binary()
}
