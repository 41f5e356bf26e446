package agent

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
)

// Language selects a client.
type Language string

// The clients that have an agent.
const (
	Python     Language = "python"
	Asyncio    Language = "python-asyncio"
	TypeScript Language = "typescript"
)

// Languages returns all clients that have an agent.
func Languages() []Language { return []Language{Python, Asyncio, TypeScript} }

// Build installs the tools that are missing, and compiles the TypeScript agent.
func Build() error {
	if _, err := pythonTools(); err != nil {
		return err
	}
	_, err := runInRoot("scripts/node-tools.sh", "agent")
	return err
}

// Interpreter returns a Python that has the client's dependencies, and the
// environment variable with which it finds the client.
func Interpreter() (program, pathVariable string, err error) {
	dir, err := root()
	if err != nil {
		return "", "", err
	}
	tools, err := pythonTools()
	return filepath.Join(tools, "python"), pythonPath(dir), err
}

func pythonPath(dir string) string { return "PYTHONPATH=" + filepath.Join(dir, "clients/python/src") }

// Command returns the command of an agent that [Build] has prepared. It inherits no
// variable that configures a client.
func (l Language) Command() (*exec.Cmd, error) {
	dir, err := root()
	if err != nil {
		return nil, err
	}
	return l.CommandIn(dir, filepath.Join(dir, "clients/typescript/build"))
}

// CommandIn is [Language.Command] for the clients of another source tree, whose TypeScript
// has been compiled into the directory build.
func (l Language) CommandIn(dir, build string) (*exec.Cmd, error) {
	env := []string{"PATH=" + os.Getenv("PATH"), "HOME=" + os.Getenv("HOME")}
	cmd := exec.Command("node", filepath.Join(build, "test/agent.js"))
	if l != TypeScript {
		python, _, err := Interpreter()
		if err != nil {
			return nil, err
		}
		mode := map[Language]string{Python: "sync", Asyncio: "asyncio"}[l]
		cmd, env = exec.Command(python, "clients/python/tests/agent.py", mode), append(env, pythonPath(dir))
	}
	cmd.Dir, cmd.Env = dir, env
	return cmd, nil
}

var pythonTools = sync.OnceValues(func() (string, error) { return runInRoot("scripts/python-tools.sh") })

// root returns the repository that contains the working directory.
func root() (string, error) {
	dir, err := os.Getwd()
	for ; err == nil && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.work")); err == nil {
			return dir, nil
		}
	}
	return "", errors.Join(errors.New("the working directory is outside the repository"), err)
}

// runInRoot returns the standard output of a command.
func runInRoot(program string, args ...string) (string, error) {
	dir, err := root()
	if err != nil {
		return "", err
	}
	var stderr strings.Builder
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%v: %w\n%s%s", cmd, err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), nil
}
