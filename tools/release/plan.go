package main

import (
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"
)

// plan is a layout applied to the sources of one commit.
type plan struct {
	layout
	rootPath  string // the module path of the root
	goVersion string
	files     []sourceFile
	// tested and lowered map third-party module paths to their versions in the main
	// go.mod and in layout.oldest.
	tested, lowered map[string]string
	// imported has, for each module's directory, the paths of the other modules that it
	// imports outside its tests.
	imported map[string]map[string]bool
	// order lists the modules' directories, each after those that it imports.
	order []string
}

// newPlan reads the single module in root, and checks that the layout can divide it.
func newPlan(l layout, root string) (*plan, error) {
	main, err := readModFile(filepath.Join(root, "go.mod"))
	if err != nil {
		return nil, err
	}
	oldest, err := modfile.Parse("oldest.mod", []byte(l.oldest), nil)
	if err != nil {
		return nil, err
	}
	files, err := readSources(root, l.omitted)
	if err != nil {
		return nil, err
	}
	p := &plan{
		layout: l, rootPath: main.Module.Mod.Path, goVersion: main.Go.Version, files: files,
		tested: versions(main), lowered: versions(oldest), imported: make(map[string]map[string]bool),
	}
	for _, file := range files {
		if err := p.addImports(file); err != nil {
			return nil, err
		}
	}
	for _, dir := range l.modules() {
		if err := p.addToOrder(dir, nil); err != nil {
			return nil, err
		}
	}
	return p, nil
}

func readModFile(name string) (*modfile.File, error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	return modfile.Parse(name, data, nil)
}

func versions(file *modfile.File) map[string]string {
	byPath := make(map[string]string)
	for _, r := range file.Require {
		byPath[r.Mod.Path] = r.Mod.Version
	}
	return byPath
}

func (p *plan) addImports(file sourceFile) error {
	if file.isTest() {
		return nil
	}
	dir := p.moduleOf(file.dir())
	if p.imported[dir] == nil {
		p.imported[dir] = make(map[string]bool)
	}
	for _, imported := range file.imports {
		provider := p.provider(imported)
		providerDir, ours := p.dirOf(provider)
		switch {
		case provider == "":
			return fmt.Errorf("%s imports %s, which no module in go.mod provides", file.name, imported)
		case provider == p.pathOf(dir):
			continue
		case dir == ".":
			return fmt.Errorf("%s imports %s, but the root module must require nothing; make %s a module in tools/release/layout.go", file.name, imported, file.dir())
		case ours && p.isProgram(providerDir) && !p.isProgram(dir):
			return fmt.Errorf("%s imports %s, which tools/release/layout.go reserves for programs", file.name, imported)
		}
		p.imported[dir][provider] = true
	}
	return nil
}

// addToOrder refuses a cycle. A module's checksum covers its go.sum, so two modules
// cannot contain each other's.
func (p *plan) addToOrder(dir string, importers []string) error {
	importers = append(importers, dir)
	switch {
	case slices.Contains(p.order, dir):
		return nil
	case slices.Index(importers, dir) < len(importers)-1:
		return fmt.Errorf("the modules in tools/release/layout.go form a cycle: %s", strings.Join(importers, " imports "))
	case p.imported[dir] == nil:
		return fmt.Errorf("tools/release/layout.go lists %s, which has no Go files", dir)
	}
	for _, provider := range slices.Sorted(maps.Keys(p.imported[dir])) {
		if next, ours := p.dirOf(provider); ours {
			if err := p.addToOrder(next, importers); err != nil {
				return err
			}
		}
	}
	p.order = append(p.order, dir)
	return nil
}

// pathOf returns the import path of a directory.
func (p *plan) pathOf(dir string) string { return path.Join(p.rootPath, dir) }

// dirOf is the inverse of pathOf. It reports false for a third party's path.
func (p *plan) dirOf(importPath string) (dir string, ours bool) {
	if importPath == p.rootPath {
		return ".", true
	}
	return strings.CutPrefix(importPath, p.rootPath+"/")
}

// provider returns the path of the module that contains a package, or "".
func (p *plan) provider(importPath string) string {
	if dir, ours := p.dirOf(importPath); ours {
		return p.pathOf(p.moduleOf(dir))
	}
	for prefix := importPath; prefix != "."; prefix = path.Dir(prefix) {
		if p.tested[prefix] != "" {
			return prefix
		}
	}
	return ""
}

// omittedTests lists the test files that a release leaves out. The imports of a test
// would become requirements of its module, and raise the versions of users. A package's
// examples stay, for the documentation, unless one of them adds a requirement.
func (p *plan) omittedTests() (names []string) {
	losesExamples := make(map[string]bool)
	for _, file := range p.files {
		if file.isExample() && p.addsRequirement(file) {
			losesExamples[file.dir()] = true
		}
	}
	for _, file := range p.files {
		if file.isTest() && (!file.isExample() || losesExamples[file.dir()]) {
			names = append(names, file.name)
		}
	}
	return names
}

func (p *plan) addsRequirement(test sourceFile) bool {
	dir := p.moduleOf(test.dir())
	return slices.ContainsFunc(test.imports, func(imported string) bool {
		provider := p.provider(imported)
		return provider != p.pathOf(dir) && !p.imported[dir][provider]
	})
}
