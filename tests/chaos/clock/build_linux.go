package clock

import (
	"embed"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

//go:embed testdata/preload.c testdata/offset_*
var sources embed.FS

const library = "preload.so"

// Install writes the sources into dir, and compiles the library with gcc.
func Install(dir string) error {
	if err := os.CopyFS(dir, sources); err != nil {
		return err
	}
	cmd := exec.Command("gcc", "-O2", "-shared", "-fPIC", "-o", library, "testdata/preload.c", "-ldl")
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("compiling the clock library: %w: %s", err, out)
	}
	return os.Chmod(filepath.Join(dir, library), 0o755)
}

// GoFlags returns the flags that make "go build" add the clock to the main
// package in its working directory. [Install] must have prepared dir.
func GoFlags(dir string) ([]string, error) {
	files := make(map[string]string)
	for _, name := range []string{"offset_linux_amd64.go", "offset_linux_amd64.s"} {
		files[name] = filepath.Join(dir, "testdata", name)
	}
	overlay, err := json.Marshal(struct{ Replace map[string]string }{files})
	if err != nil {
		return nil, err
	}
	path := filepath.Join(dir, "overlay.json")
	return []string{"-overlay", path, "-ldflags=-s -w -checklinkname=0"}, os.WriteFile(path, overlay, 0o600)
}
