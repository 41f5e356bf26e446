// Package tasks_test runs the code of the guides in docs/guides on real servers, under
// faults, and checks the result of each guide's task.
package tasks_test

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/signaltest"
	"github.com/go-dlm/dlm/tests/servers"
)

// patience ends a wait that only a fault makes long.
const patience = 2 * time.Minute

var (
	// dlmBinary is the command. Its directory comes first in the PATH of every process.
	dlmBinary string
	// buildDir holds the programs, which all tests share.
	buildDir string
)

func TestMain(m *testing.M) {
	signaltest.ResetForChildren()
	var err error
	if buildDir, err = os.MkdirTemp("", "dlm-tasks-"); err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(buildDir)
	if dlmBinary, err = servers.BuildDLM(buildDir); err != nil {
		log.Panic(err)
	}
	m.Run()
}

var codeBlock = regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```$")

// block returns the only code block of a guide that is in the language and contains the
// text, as in block(t, "leader.md", "go", "func main").
func block(t *testing.T, guide, language, text string) string {
	t.Helper()
	page, err := os.ReadFile(filepath.Join("../../docs/guides", guide))
	if err != nil {
		t.Fatal(err)
	}
	var found []string
	for _, match := range codeBlock.FindAllStringSubmatch(string(page), -1) {
		if match[1] == language && strings.Contains(match[2], text) {
			found = append(found, match[2])
		}
	}
	if len(found) != 1 {
		t.Fatalf("%s has %d %s blocks with %q, want 1", guide, len(found), language, text)
	}
	return found[0]
}

// edit applies pairs of old and new text to a block. Each old text must occur, so that a
// change of the page cannot disable an edit.
func edit(t *testing.T, source string, pairs ...string) string {
	t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		if !strings.Contains(source, pairs[i]) {
			t.Fatalf("the block does not contain %q", pairs[i])
		}
		source = strings.ReplaceAll(source, pairs[i], pairs[i+1])
	}
	return source
}

// programs has the path of each program that buildGo has built, by its source.
var programs = struct {
	sync.Mutex
	paths map[string]string
}{paths: make(map[string]string)}

// buildGo compiles a main package, once for each source, and returns the program's path.
func buildGo(t *testing.T, source string) string {
	t.Helper()
	programs.Lock()
	defer programs.Unlock()
	if path, ok := programs.paths[source]; ok {
		return path
	}
	path := filepath.Join(buildDir, fmt.Sprint("program", len(programs.paths)))
	file := path + ".go"
	if err := os.WriteFile(file, []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	// The imports are resolved in the workspace of the working directory.
	build := exec.CommandContext(t.Context(), "go", "build", "-ldflags=-s -w", "-o", path, file)
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, output)
	}
	programs.paths[source] = path
	return path
}

// eventually waits until the condition holds.
func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	deadline := time.Now().Add(patience)
	for !holds() {
		if time.Now().After(deadline) {
			t.Fatalf("never happened: %s", what)
		}
		time.Sleep(20 * time.Millisecond)
	}
}
