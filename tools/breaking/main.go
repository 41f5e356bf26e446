// Command breaking reports changes that break users of a release: in the exported
// Go API, and in the .proto files under api.
//
// Usage:
//
//	breaking CURRENT-DIR RELEASE-DIR...
//
// It exits with 1 if it finds one.
package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

func main() {
	if len(os.Args) < 3 {
		fmt.Fprintln(os.Stderr, "usage: breaking CURRENT-DIR RELEASE-DIR...")
		os.Exit(2)
	}
	broken, err := compare(os.Args[1], os.Args[2:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "breaking:", err)
		os.Exit(2)
	}
	if broken {
		os.Exit(1)
	}
}

func compare(currentDir string, releaseDirs []string) (broken bool, err error) {
	current, err := load(currentDir)
	if err != nil {
		return false, err
	}
	for _, dir := range releaseDirs {
		release, err := load(dir)
		if err != nil {
			return false, err
		}
		changes := slices.Concat(release.packages.brokenBy(current.packages), release.proto.brokenBy(current.proto))
		fmt.Printf("%s: %d Go packages, %d protocol elements, %d breaking changes\n",
			filepath.Base(dir), len(release.packages), len(release.proto), len(changes))
		for _, change := range changes {
			fmt.Println("  " + change)
			broken = true
		}
	}
	return broken, nil
}

// version is the public interface of a source tree.
type version struct {
	packages goAPI
	proto    protoAPI
}

func load(dir string) (v version, err error) {
	if v.packages, err = loadGo(dir); err == nil {
		v.proto, err = loadProto(os.DirFS(dir))
	}
	if err != nil {
		return v, fmt.Errorf("%s: %w", dir, err)
	}
	return v, nil
}
