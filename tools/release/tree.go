package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// writeTree writes the release to dir, which must be empty or missing. It works in a
// temporary directory, so that dir stays as it was if the commit cannot be released.
func (r *release) writeTree(ctx context.Context, dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if len(entries) > 0 {
		return fmt.Errorf("%s is not empty", dir)
	}
	work, err := os.MkdirTemp("", "dlm-release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	if err := r.export(ctx, work); err != nil {
		return err
	}
	if err := r.split(ctx, work); err != nil {
		return err
	}
	return os.CopyFS(dir, os.DirFS(work))
}

// export writes the files of the source commit to dir.
func (r *release) export(ctx context.Context, dir string) error {
	archive := filepath.Join(dir, ".source.tar")
	if _, err := git(ctx, r.source, "archive", "--output", archive, r.commit); err != nil {
		return err
	}
	if _, err := output(command(ctx, dir, "tar", "-xf", archive)); err != nil {
		return err
	}
	return os.Remove(archive)
}

// split turns the single module in dir into the modules of the release.
func (r *release) split(ctx context.Context, dir string) error {
	p, err := newPlan(r.layout, dir)
	if err != nil {
		return err
	}
	w, err := newModuleWriter(p, dir, r.version)
	if err != nil {
		return err
	}
	for _, name := range append(p.omittedTests(), r.omitted...) {
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	if err := writeVersionChecks(p, dir, r.version); err != nil {
		return err
	}
	return w.writeAll(ctx)
}
