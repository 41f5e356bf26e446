package main

import (
	"go/ast"
	"go/build"
	"go/build/constraint"
	"go/parser"
	"go/token"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"
)

// A source is what the repository has to run.
type source struct {
	module      string
	tests       []test
	clientTests []string          // files
	tags        map[string]string // for each build tag, a file that uses it
	targets     []string
}

// A test is a Go test, example, fuzz test or benchmark.
type test struct {
	file, name string
	scaled     bool // its file uses package longtest
}

var (
	testFunction   = regexp.MustCompile(`^(Test|Example|Fuzz|Benchmark)($|\P{Ll})`)
	clientTestFile = regexp.MustCompile(`^test_.*\.py$|_test\.py$|\.(test|spec)\.[cm]?[jt]s$`)
	tagName        = regexp.MustCompile(`[\w.]+`)
	makeRule       = regexp.MustCompile(`(?m)^(\w[\w ./%-]*):($|[^=])`)
)

// readSource reads the files that git does not ignore.
func readSource() (*source, error) {
	goMod, err := os.ReadFile("go.mod")
	if err != nil {
		return nil, err
	}
	s := &source{module: modfile.ModulePath(goMod), tags: make(map[string]string)}
	makefile, err := os.ReadFile("Makefile")
	if err != nil {
		return nil, err
	}
	for _, m := range makeRule.FindAllStringSubmatch(string(makefile), -1) {
		s.targets = append(s.targets, strings.Fields(m[1])...)
	}
	files, err := output("git", "-c", "safe.directory=*", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return nil, err
	}
	for _, file := range splitNUL(files) {
		_, err := os.Stat(file)
		switch {
		case os.IsNotExist(err) || strings.Contains("/"+file, "/testdata/"):
		case clientTestFile.MatchString(path.Base(file)):
			s.clientTests = append(s.clientTests, file)
		case path.Ext(file) == ".go":
			if err := s.addGoFile(file); err != nil {
				return nil, err
			}
		}
	}
	return s, nil
}

func (s *source) addGoFile(file string) error {
	syntax, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	for _, group := range syntax.Comments {
		for _, comment := range group.List {
			if comment.Pos() > syntax.Package || !constraint.IsGoBuild(comment.Text) {
				continue
			}
			for _, tag := range tagName.FindAllString(strings.TrimPrefix(comment.Text, "//go:build"), -1) {
				s.tags[tag] = file
			}
		}
	}
	if !strings.HasSuffix(file, "_test.go") {
		return nil
	}
	scaled := slices.ContainsFunc(syntax.Imports, func(i *ast.ImportSpec) bool {
		return strings.HasSuffix(i.Path.Value, `/longtest"`)
	})
	for _, decl := range syntax.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if ok && f.Recv == nil && f.Name.Name != "TestMain" && testFunction.MatchString(f.Name.Name) {
			s.tests = append(s.tests, test{file, f.Name.Name, scaled})
		}
	}
	return nil
}

// dirsWith returns the directories that have a test whose name matches.
func (s *source) dirsWith(name *regexp.Regexp) (dirs []string) {
	for _, t := range s.tests {
		if dir := path.Dir(t.file); name.MatchString(t.name) && !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// builtWith reports whether the test's file is compiled with these tags on linux/amd64.
func (t test) builtWith(tags []string) bool {
	platform := build.Default
	platform.GOOS = "linux"
	platform.GOARCH = "amd64"
	platform.BuildTags = tags
	match, err := platform.MatchFile(path.Split(t.file))
	return err == nil && match
}
