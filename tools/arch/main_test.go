package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestFaults(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name string
		pkg  pkg
		want string // a part of the only fault, or "" for none
	}{
		{"core imports std", pkg{ImportPath: core, Imports: []string{"context", "encoding/json"}}, ""},
		{"core imports itself", pkg{ImportPath: core, Imports: []string{core + "/driver", core + "/internal/clock"}}, ""},
		{"core imports another module", pkg{ImportPath: core + "/memlock", Imports: []string{"golang.org/x/sys/unix"}}, "only the standard library"},
		{"core links another module", pkg{ImportPath: core, Deps: []string{"example.com/x"}}, "only the standard library"},
		{"a backend links its client", pkg{ImportPath: core + "/backends/pglock", Deps: []string{"github.com/jackc/pgx/v5"}}, ""},
		{"a backend links another client", pkg{ImportPath: core + "/backends/redislock", Deps: []string{"github.com/jackc/pgx/v5"}}, "another store"},
		{"core's tests import another module", pkg{ImportPath: core, TestImports: []string{"example.com/assert"}}, "only the standard library"},
		{"core's external tests import another module", pkg{ImportPath: core, XTestImports: []string{"example.com/assert"}}, "only the standard library"},
		{"a backend imports its client", pkg{ImportPath: core + "/backends/xlock", Imports: []string{"example.com/x", core + "/driver"}}, ""},
		{"a backend imports itself", pkg{ImportPath: core + "/backends/xlock", Imports: []string{core + "/backends/xlock/internal/sql"}}, ""},
		{"a backend imports another", pkg{ImportPath: core + "/backends/xlock", Imports: []string{core + "/backends/ylock"}}, "no backend may import another"},
		{"a backend's tests import another", pkg{ImportPath: core + "/backends/xlock", XTestImports: []string{core + "/backends/ylock"}}, "no backend may import another"},
		{"a backend imports the model", pkg{ImportPath: core + "/backends/xlock", Imports: []string{core + "/memlock"}}, "no backend may import another"},
		{"a backend's tests import the model", pkg{ImportPath: core + "/backends/xlock", XTestImports: []string{core + "/memlock"}}, ""},
		{"fence imports core", pkg{ImportPath: core + "/fence", Imports: []string{core, "net/http"}}, ""},
		{"fence imports another package of core", pkg{ImportPath: core + "/fence", Imports: []string{core + "/driver"}}, "may import only"},
		{"fence's tests import the model", pkg{ImportPath: core + "/fence", XTestImports: []string{core + "/memlock"}}, ""},
		{"a guard imports fence", pkg{ImportPath: core + "/fence/redisfence", Imports: []string{core, core + "/fence"}}, ""},
		{"a guard imports a backend", pkg{ImportPath: core + "/fence/redisfence", Imports: []string{core + "/backends/xlock"}}, "may import only"},
		{"core imports fence", pkg{ImportPath: core, Imports: []string{core + "/fence"}}, "for resources and not for locks"},
		{"a backend's tests import fence", pkg{ImportPath: core + "/backends/xlock", XTestImports: []string{core + "/fence"}}, "for resources and not for locks"},
		{"a program imports fence", pkg{ImportPath: core + "/examples/x", Imports: []string{core + "/fence", core + "/fence/redisfence"}}, ""},
		{"links testing", pkg{ImportPath: core + "/observe/prom", Deps: []string{"testing"}}, "links package testing"},
		{"a test package links testing", pkg{ImportPath: core + "/driver/drivertest", Deps: []string{"testing"}}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			got := tt.pkg.faults()
			if tt.want == "" {
				if len(got) > 0 {
					t.Errorf("faults: %q, want none", got)
				}
				return
			}
			if len(got) != 1 || !strings.Contains(got[0], tt.want) {
				t.Errorf("faults: %q, want one with %q", got, tt.want)
			}
		})
	}
}

// TestCheckReadsEveryPackage makes sure that a tree without faults is not one in which
// nothing was looked at.
func TestCheckReadsEveryPackage(t *testing.T) {
	root := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		file := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write("go.mod", "module "+core+"\n\ngo 1.26\n\nreplace example.com/x => ./x\n")
	write("dlm.go", "package dlm\n")
	write("backends/xlock/x.go", "package xlock\n\nimport _ \"testing\"\n")
	t.Chdir(root)
	faults, err := check()
	if err != nil {
		t.Fatal(err)
	}
	if len(faults) != 2 || !strings.Contains(faults[0], "replace") || !strings.Contains(faults[1], "xlock: links package testing") {
		t.Errorf("faults: %q, want the replace directive and the import of testing", faults)
	}
}
