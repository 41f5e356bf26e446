// Command release turns the commit at HEAD into a release, in which each package
// with a third-party dependency belongs to a module of its own. See
// docs/adr/0026-release-modules.md.
//
// Usage:
//
//	release tree SOURCE DIR VERSION    writes the release's files to DIR
//	release tag SOURCE REPO VERSION    makes its commit and tags in the repository REPO
//
// SOURCE is a clean checkout. Nothing is pushed, and no branch moves.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"golang.org/x/mod/module"
	"golang.org/x/mod/semver"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	if len(args) != 4 || (args[0] != "tree" && args[0] != "tag") || args[2] == "" {
		return errors.New("usage: release tree SOURCE DIR VERSION, or release tag SOURCE REPO VERSION")
	}
	command, source, target, version := args[0], args[1], args[2], args[3]
	r, err := newRelease(ctx, dlmLayout, source, version)
	if err != nil {
		return err
	}
	if command == "tree" {
		return r.writeTree(ctx, target)
	}
	commit, err := r.tag(ctx, target)
	if err != nil {
		return err
	}
	fmt.Printf("%s is commit %s in %s, with %d tags. To publish it:\n", version, commit, target, len(r.tags()))
	fmt.Printf("  git push --atomic origin refs/tags/%[1]s 'refs/tags/*/%[1]s:refs/tags/*/%[1]s'\n", version)
	return nil
}

// release is one version of one commit.
type release struct {
	layout
	source  string // the checkout
	commit  string // its HEAD
	version string
}

func newRelease(ctx context.Context, l layout, source, version string) (*release, error) {
	if err := checkVersion(version); err != nil {
		return nil, err
	}
	changes, err := git(ctx, source, "status", "--porcelain")
	if err != nil {
		return nil, err
	}
	if changes != "" {
		return nil, fmt.Errorf("a release is made from HEAD, but the checkout has uncommitted changes:\n%s", changes)
	}
	commit, err := git(ctx, source, "rev-parse", "HEAD")
	if err != nil {
		return nil, err
	}
	return &release{layout: l, source: source, commit: commit, version: version}, nil
}

// checkVersion accepts the versions that the go command finds as tags of our modules.
func checkVersion(version string) error {
	switch {
	case version == "" || semver.Canonical(version) != version:
		return fmt.Errorf("the version is %q, must have the form v0.2.0 or v0.2.0-rc.1", version)
	case module.IsPseudoVersion(version):
		return fmt.Errorf("the version %s is a pseudo-version, which the go command ignores as a tag", version)
	case semver.Major(version) != "v0" && semver.Major(version) != "v1":
		return fmt.Errorf("the version %s needs import paths that end in /%s", version, semver.Major(version))
	case strings.HasSuffix(version, ".lock"):
		return fmt.Errorf("the version %s is not a valid name for a git tag", version)
	}
	return nil
}
