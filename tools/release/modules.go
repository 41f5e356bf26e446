package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/semver"
)

// moduleWriter writes the go.mod and go.sum files of a release.
type moduleWriter struct {
	*plan
	root, version string
	license       []byte
	testedSums    []byte               // the main go.sum
	finished      map[string]*finished // by module path
}

func newModuleWriter(p *plan, root, version string) (*moduleWriter, error) {
	license, err := os.ReadFile(filepath.Join(root, "LICENSE"))
	if err != nil {
		return nil, err
	}
	sums, err := os.ReadFile(filepath.Join(root, "go.sum"))
	if err != nil {
		return nil, err
	}
	return &moduleWriter{plan: p, root: root, version: version, license: license, testedSums: sums, finished: make(map[string]*finished)}, nil
}

func (w *moduleWriter) writeAll(ctx context.Context) error {
	// A module's files are those that no nested go.mod claims, so all must exist before
	// the first checksum is computed.
	for _, dir := range w.order {
		if err := w.writeDraft(dir); err != nil {
			return err
		}
	}
	for _, dir := range w.order {
		if err := w.finish(ctx, dir); err != nil {
			return fmt.Errorf("module %s: %w", w.pathOf(dir), err)
		}
	}
	return nil
}

// writeDraft writes a go.mod for go mod tidy to complete. The release cannot be
// downloaded yet, so the draft replaces our modules with their directories. That also
// keeps them out of the module cache.
func (w *moduleWriter) writeDraft(dir string) error {
	draft := fmt.Appendf(nil, "module %s\n\ngo %s\n\nrequire (\n", w.pathOf(dir), w.goVersion)
	required := w.requirements(dir)
	for _, path := range slices.Sorted(maps.Keys(required)) {
		draft = fmt.Appendf(draft, "%s %s\n", path, required[path])
	}
	draft = append(draft, ")\n"...)
	for _, other := range w.order {
		if other != dir {
			draft = fmt.Appendf(draft, "replace %s => %q\n", w.pathOf(other), filepath.Join(w.root, other))
		}
	}
	// The go command adds the root's LICENSE to a module that has none. With a copy,
	// the checksum is that of the directory.
	for name, data := range map[string][]byte{"go.mod": draft, "go.sum": w.testedSums, "LICENSE": w.license} {
		if err := os.WriteFile(filepath.Join(w.root, dir, name), data, 0o666); err != nil {
			return err
		}
	}
	return nil
}

// requirements returns the versions that a module starts from, by module path.
func (w *moduleWriter) requirements(dir string) map[string]string {
	required := make(map[string]string)
	if dir != "." {
		required[w.rootPath] = w.version // for the version check
	}
	for path := range w.imported[dir] {
		required[path] = cmp.Or(w.lowered[path], w.tested[path], w.version)
	}
	if w.isProgram(dir) {
		maps.Copy(required, w.tested)
	}
	return required
}

// finish turns a draft into the final go.mod and go.sum. The modules that it imports
// must be finished.
func (w *moduleWriter) finish(ctx context.Context, dir string) error {
	abs := filepath.Join(w.root, dir)
	tidy := command(ctx, abs, "go", "mod", "tidy")
	tidy.Env = append(tidy.Environ(), "GOWORK=off")
	if _, err := output(tidy); err != nil {
		return err
	}
	file, err := readModFile(filepath.Join(abs, "go.mod"))
	if err != nil {
		return err
	}
	for _, r := range file.Require {
		tested := w.tested[r.Mod.Path]
		if tested != "" && semver.Compare(r.Mod.Version, tested) > 0 {
			return fmt.Errorf("it would require %s, which is newer than the tested %s", r.Mod, tested)
		}
	}
	if err := writeWithoutReplacements(file, filepath.Join(abs, "go.mod")); err != nil {
		return err
	}
	f := &finished{requires: w.ourRequirements(file)}
	if err := w.addSums(filepath.Join(abs, "go.sum"), f.requires); err != nil {
		return err
	}
	w.finished[w.pathOf(dir)] = f
	return f.computeSums(abs, w.pathOf(dir), w.version)
}

func writeWithoutReplacements(file *modfile.File, name string) error {
	for _, r := range file.Replace {
		if err := file.DropReplace(r.Old.Path, r.Old.Version); err != nil {
			return err
		}
	}
	file.Cleanup()
	return os.WriteFile(name, modfile.Format(file.Syntax), 0o666)
}

func (w *moduleWriter) ourRequirements(file *modfile.File) (paths []string) {
	for _, r := range file.Require {
		if _, ours := w.dirOf(r.Mod.Path); ours {
			paths = append(paths, r.Mod.Path)
		}
	}
	return paths
}
