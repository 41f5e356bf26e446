package servers

import (
	_ "embed" // for conda.txt
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// condaPackages has one line for each directory that scripts/install-servers.sh
// installs from conda-forge.
//
//go:embed conda.txt
var condaPackages string

// condaProgram returns the path of a program from the line of conda.txt that begins
// with the package. Without it the test is skipped. Only the current user can run it.
func condaProgram(tb TB, pkg, program string) string {
	tb.Helper()
	if runtime.GOOS != "linux" {
		Missing(tb, "servers are started on Linux only")
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		Missing(tb, err.Error())
	}
	for line := range strings.Lines(condaPackages) {
		if !strings.HasPrefix(line, pkg+"=") {
			continue
		}
		dir := filepath.Join(cache, "dlm-test-servers", strings.Replace(strings.Fields(line)[0], "=", "-", 1))
		if _, err := os.Stat(filepath.Join(dir, "installed")); err != nil {
			Missing(tb, fmt.Sprintf("%s is not installed; %s, which needs micromamba for it", pkg, installHint))
		}
		return filepath.Join(dir, "bin", program)
	}
	tb.Fatalf("servers: conda.txt has no line for %s", pkg)
	return ""
}
