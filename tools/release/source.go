package main

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// sourceFile is a Go file of the product.
type sourceFile struct {
	name    string   // relative to the root
	pkg     string   // the name in its package clause
	imports []string // without the standard library
}

func (f sourceFile) dir() string { return path.Dir(f.name) }

func (f sourceFile) isTest() bool { return strings.HasSuffix(f.name, "_test.go") }

func (f sourceFile) isExample() bool {
	return f.isTest() && strings.HasPrefix(path.Base(f.name), "example")
}

// readSources lists the Go files under root. Like go mod tidy, it disregards build
// constraints.
func readSources(root string, omitted []string) (files []sourceFile, err error) {
	err = fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || name == ".":
			return err
		case entry.IsDir() && (slices.Contains(omitted, name) || holdsNoPackages(entry.Name())):
			return fs.SkipDir
		case entry.IsDir() || path.Ext(name) != ".go":
			return nil
		}
		file, err := readSource(root, name)
		files = append(files, file)
		return err
	})
	return files, err
}

func holdsNoPackages(dir string) bool {
	return dir == "testdata" || dir == "node_modules" || strings.HasPrefix(dir, ".") || strings.HasPrefix(dir, "_")
}

func readSource(root, name string) (sourceFile, error) {
	syntax, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, name), nil, parser.ImportsOnly)
	if err != nil {
		return sourceFile{}, err
	}
	file := sourceFile{name: name, pkg: syntax.Name.Name}
	for _, spec := range syntax.Imports {
		imported, _ := strconv.Unquote(spec.Path.Value) // the parser has checked it
		first, _, _ := strings.Cut(imported, "/")
		if strings.Contains(first, ".") {
			file.imports = append(file.imports, imported)
		}
	}
	return file, nil
}
