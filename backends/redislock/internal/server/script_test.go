package server

import (
	"strings"
	"testing"
)

// Scripts are package variables, so whatever their constructors do delays every program's start.
func TestScriptIsBuiltAtFirstUse(t *testing.T) {
	t.Parallel()
	builds := 0
	base := &Script{body: func() string {
		builds++
		return "return 1\n"
	}}
	script := base.Cancellable()
	NewScript(lua, "missing") // would panic if it read the file
	if builds != 0 {
		t.Fatalf("built %d times before its first use", builds)
	}
	script.text()
	source, sha := script.text()
	if builds != 1 || !strings.Contains(source, "return 1\n") || len(sha) != 40 {
		t.Errorf("built %d times, with SHA-1 %q:\n%s", builds, sha, source)
	}
}
