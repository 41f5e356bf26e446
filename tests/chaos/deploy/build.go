//go:build linux

package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/go-dlm/dlm/tests/chaos/clock"
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// The servers that are written in Go, by their directory in the repository.
const (
	etcdProgram   = "tests/servers/etcdnode"
	consulProgram = "tests/servers/consulnode"
	dlmProgram    = "cmd/dlm"
)

// Build writes the Go servers that stores need to the absolute path dir, with
// adjustable clocks, and builds their agents. The working directory must be the repository's root.
func Build(dir string, stores []Store) error {
	sources, err := os.MkdirTemp("", "dlm-clock-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(sources)
	if err := clock.Install(sources); err != nil {
		return err
	}
	flags, err := clock.GoFlags(sources)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(stores, func(s Store) bool { return len(s.Languages) > 0 }) {
		if err := agent.Build(); err != nil {
			return err
		}
	}
	built := make(map[string]bool)
	for _, s := range stores {
		if s.program == "" || built[s.program] {
			continue
		}
		built[s.program] = true
		if err := buildProgram(s.program, programPath(dir, s.program), flags); err != nil {
			return fmt.Errorf("building %s: %w", s.program, err)
		}
	}
	return nil
}

func programPath(dir, program string) string { return filepath.Join(dir, filepath.Base(program)) }

func buildProgram(program, out string, flags []string) error {
	if program != dlmProgram {
		return servers.BuildServer(program, out, flags...)
	}
	cmd := exec.Command("go", append([]string{"build", "-C", program, "-o", out}, flags...)...)
	cmd.Stderr = os.Stderr
	return cmd.Run()
}
