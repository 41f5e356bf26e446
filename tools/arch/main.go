// Command arch checks the import rules of the product module. Run it from the
// root of the repository.
//
// The rules:
//
//   - go.mod has no replace or exclude directive: go install refuses them.
//   - Core packages link only the standard library and this module, and their
//     tests import nothing else.
//   - A library package links a store's client only if it is for that store.
//   - No backend imports another; their tests may use memlock.
//   - Only programs and packages under fence import fence, which is for the
//     resources that locks protect. Of this module, it imports only dlm and
//     internal packages.
//   - Only packages whose name ends in "test" link package testing.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

func main() {
	faults, err := check()
	for _, f := range faults {
		fmt.Fprintln(os.Stderr, f)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "arch:", err)
	}
	if err != nil || len(faults) > 0 {
		os.Exit(1)
	}
}

// check returns the violations in the module of the working directory.
func check() (faults []string, err error) {
	mods, err := goJSON[struct{ Replace, Exclude []struct{} }]("mod", "edit", "-json")
	if err != nil {
		return nil, err
	}
	if len(mods[0].Replace)+len(mods[0].Exclude) > 0 {
		faults = append(faults, "go.mod: go install refuses a module with replace or exclude directives")
	}
	pkgs, err := goJSON[pkg]("list", "-json=ImportPath,Imports,TestImports,XTestImports,Deps", "./...")
	for _, p := range pkgs {
		faults = append(faults, p.faults()...)
	}
	return faults, err
}

// goJSON runs the go command and decodes its stream of objects. It runs without
// the workspace and for one platform, so that every machine gets the same result.
func goJSON[T any](args ...string) ([]T, error) {
	cmd := exec.CommandContext(context.Background(), "go", args...)
	cmd.Env = append(os.Environ(), "GOOS=linux", "GOARCH=amd64", "CGO_ENABLED=0", "GOWORK=off")
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go %s: %w", strings.Join(args, " "), err)
	}
	var values []T
	for d := json.NewDecoder(bytes.NewReader(out)); d.More(); {
		var v T
		if err := d.Decode(&v); err != nil {
			return nil, err
		}
		values = append(values, v)
	}
	return values, nil
}
