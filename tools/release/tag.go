package main

import (
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
)

// tags returns one tag for each module.
func (r *release) tags() (tags []string) {
	for _, dir := range r.modules() {
		tags = append(tags, path.Join(dir, r.version))
	}
	return tags
}

// tag makes the release's commit in a repository, as a child of the source commit, and
// returns its hash. It creates all tags or none, and leaves the repository's branches,
// index and files alone.
func (r *release) tag(ctx context.Context, repo string) (string, error) {
	gitDir, err := r.checkRepository(ctx, repo)
	if err != nil {
		return "", err
	}
	work, err := os.MkdirTemp("", "dlm-release-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(work)
	dir := filepath.Join(work, "tree")
	if err := r.writeTree(ctx, dir); err != nil {
		return "", err
	}
	tree, err := storeTree(ctx, gitDir, dir, filepath.Join(work, "index"))
	if err != nil {
		return "", err
	}

	source, err := filepath.Abs(r.source)
	if err != nil {
		return "", err
	}
	if _, err := git(ctx, repo, "fetch", "--no-tags", "--no-write-fetch-head", "--no-auto-gc", "--update-shallow", source, r.commit); err != nil {
		return "", err
	}
	commit, err := git(ctx, repo, "commit-tree", "-p", r.commit, "-m", "Release "+r.version, tree)
	if err != nil {
		return "", err
	}

	var transaction strings.Builder
	for _, tag := range r.tags() {
		fmt.Fprintf(&transaction, "create refs/tags/%s %s\n", tag, commit)
	}
	update := gitCommand(ctx, repo, "update-ref", "--stdin")
	update.Stdin = strings.NewReader(transaction.String())
	_, err = output(update)
	return commit, err
}

// checkRepository finds what would fail after the tree is written, and returns the
// repository's git directory.
func (r *release) checkRepository(ctx context.Context, repo string) (string, error) {
	// For a directory inside a checkout, git would use that checkout's repository.
	prefix, err := git(ctx, repo, "rev-parse", "--show-prefix")
	if err != nil || prefix != "" {
		return "", fmt.Errorf("%s is not a local git repository", repo)
	}
	existing, err := git(ctx, repo, append([]string{"tag", "--list"}, r.tags()...)...)
	if err != nil {
		return "", err
	}
	if existing != "" {
		first, _, _ := strings.Cut(existing, "\n")
		return "", fmt.Errorf("%s already has the tag %s; choose a new version", repo, first)
	}
	for _, identity := range []string{"GIT_AUTHOR_IDENT", "GIT_COMMITTER_IDENT"} {
		if _, err := git(ctx, repo, "var", identity); err != nil {
			return "", err
		}
	}
	return git(ctx, repo, "rev-parse", "--absolute-git-dir")
}

// storeTree copies a directory into a repository through a temporary index, and returns
// the hash of its tree.
func storeTree(ctx context.Context, gitDir, dir, index string) (string, error) {
	env := append(os.Environ(), "GIT_DIR="+gitDir, "GIT_WORK_TREE="+dir, "GIT_INDEX_FILE="+index)
	add := gitCommand(ctx, dir, "add", "--all", "--force")
	add.Env = env
	if _, err := output(add); err != nil {
		return "", err
	}
	write := gitCommand(ctx, dir, "write-tree")
	write.Env = env
	return output(write)
}
