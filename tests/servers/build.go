package servers

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
)

// built are the programs that this process has asked for, by name.
var built struct {
	sync.Mutex
	paths map[string]string
}

// Build builds servers from their modules, etcdnode or consulnode. It says what it begins
// to build, if anything.
func Build(w io.Writer, names ...string) error {
	for _, name := range names {
		path, err := builtPath(name)
		if err != nil {
			return err
		}
		if _, err := os.Stat(path); err == nil {
			continue
		}
		fmt.Fprintf(w, "building %s, once; this takes a few minutes\n", name)
		if _, err := builtProgram(name); err != nil {
			return err
		}
	}
	return nil
}

// builtProgram returns the path of a server that is built from a module of its
// own, in a folder beside this file. It is built once, into the user's cache, for
// each state of that module and version of Go.
func builtProgram(name string) (string, error) {
	built.Lock()
	defer built.Unlock()
	if path := built.paths[name]; path != "" {
		return path, nil
	}
	path, err := build(name)
	if err != nil {
		return "", err
	}
	if built.paths == nil {
		built.paths = map[string]string{}
	}
	built.paths[name] = path
	return path, nil
}

// builtPath is where a server is once it has been built.
func builtPath(name string) (string, error) {
	dir, err := sourcesOf(name)
	if err != nil {
		return "", err
	}
	hash := sha256.New()
	for _, source := range []string{"main.go", "go.mod", "go.sum"} {
		data, err := os.ReadFile(filepath.Join(dir, source))
		if err != nil {
			return "", err
		}
		fmt.Fprintf(hash, "%s %d\n%s", source, len(data), data)
	}
	fmt.Fprint(hash, runtime.Version())
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	return filepath.Join(cache, "dlm-test-servers", fmt.Sprintf("%s-%x", name, hash.Sum(nil)[:12])), nil
}

// repositoryRoot is the nearest directory at or above the working directory that has a go.work.
var repositoryRoot = sync.OnceValues(func() (string, error) {
	dir, err := os.Getwd()
	for ; err == nil; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.work")); err == nil {
			return dir, nil
		}
		if dir == filepath.Dir(dir) {
			err = errors.New("the working directory is outside the repository")
		}
	}
	return "", err
})

func sourcesOf(name string) (string, error) {
	root, err := repositoryRoot()
	return filepath.Join(root, "tests", "servers", name), err
}

func build(name string) (string, error) {
	dir, err := sourcesOf(name)
	if err != nil {
		return "", err
	}
	path, err := builtPath(name)
	if err != nil {
		return "", err
	}
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	cache := filepath.Dir(path)
	if err := os.MkdirAll(cache, 0o755); err != nil {
		return "", err
	}
	// Several test processes may build it at the same time: the last one wins.
	temp, err := os.MkdirTemp(cache, "build-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(temp)
	out := filepath.Join(temp, name)
	if err := BuildServer(dir, out); err != nil {
		return "", err
	}
	return path, os.Rename(out, path)
}

// BuildServer builds the server module in dir as the program out. flags are
// further flags of "go build".
func BuildServer(dir, out string, flags ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), buildPatience)
	defer cancel()
	args := append([]string{"build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w", "-o", out}, flags...)
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0", "GOFLAGS=-mod=readonly")
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, output)
	}
	return nil
}
