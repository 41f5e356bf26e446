package main

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/mod/module"
	"golang.org/x/mod/zip"
)

// The tests release a small product from a local repository. Its only third-party
// module, example.com/client, comes from a proxy in a directory.
const product = "github.com/go-dlm/fixture"

var productLayout = layout{
	libraries: []string{"backend", "adapter"},
	programs:  []string{"cmd/tool"},
	oldest:    "require example.com/client v1.0.0",
	omitted:   []string{"go.sum", "tests"},
}

var productFiles = map[string]string{
	"go.mod":                    "module " + product + "\ngo 1.26.0\nrequire example.com/client v1.1.0\n",
	"go.sum":                    "",
	"LICENSE":                   "terms",
	"core.go":                   "package core",
	"core_test.go":              `package core; import _ "example.com/client"`,
	"example_test.go":           `package core_test; import _ "` + product + `"`,
	"adapter/example_test.go":   `package adapter_test; import _ "` + product + `/backend"`,
	"adapter/example_b_test.go": "package adapter_test",
	"tests/server.go":           `package tests; import _ "example.com/unknown"`,
	"internal/shared/shared.go": "package shared",
	"adapter/adapter.go":        `package adapter; import (_ "example.com/client"; _ "` + product + `")`,
	"backend/backend.go":        `package backend; import (_ "example.com/client"; _ "` + product + `/internal/shared")`,
	"cmd/tool/main.go":          `package main; import _ "` + product + `/backend"; func main() {}`,
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("the error is %v, want one with %q", err, text)
	}
}

// try runs a command line whose arguments have no spaces.
func try(t *testing.T, dir, line string) (string, error) {
	words := strings.Fields(line)
	return output(command(t.Context(), dir, words[0], words[1:]...))
}

func do(t *testing.T, dir, line string) string {
	t.Helper()
	out, err := try(t, dir, line)
	must(t, err)
	return out
}

func writeFiles(t *testing.T, dir string, files map[string]string) string {
	t.Helper()
	for name, text := range files {
		name = filepath.Join(dir, name)
		must(t, os.MkdirAll(filepath.Dir(name), 0o777))
		must(t, os.WriteFile(name, []byte(text), 0o666))
	}
	return dir
}

func newProxy(t *testing.T) string {
	t.Helper()
	const goMod = "module example.com/client\ngo 1.26.0\n"
	source := writeFiles(t, t.TempDir(), map[string]string{"go.mod": goMod, "client.go": "package client"})
	files := make(map[string]string)
	for _, version := range []string{"v1.0.0", "v1.1.0", "v1.2.0"} {
		var archive bytes.Buffer
		must(t, zip.CreateFromDir(&archive, module.Version{Path: "example.com/client", Version: version}, source))
		name := "example.com/client/@v/" + version
		files[name+".info"] = `{"Version": "` + version + `"}`
		files[name+".mod"] = goMod
		files[name+".zip"] = archive.String()
	}
	return writeFiles(t, t.TempDir(), files)
}

// setUp returns a checkout of the product with some files changed, and an empty
// repository from which the go command downloads the product.
func setUp(t *testing.T, changes map[string]string) (source, repo string) {
	t.Helper()
	repo = t.TempDir()
	config := writeFiles(t, t.TempDir(), map[string]string{
		"git": "[user]\nname = test\nemail = test@example.com\n[url \"file://" + repo + "\"]\ninsteadOf = https://" + product + "\n",
	})
	for name, value := range map[string]string{
		"GIT_CONFIG_GLOBAL": filepath.Join(config, "git"), "GIT_ALLOW_PROTOCOL": "file",
		"GOPROXY": "file://" + newProxy(t), "GONOPROXY": product, "GOSUMDB": "off", "GOWORK": "off",
		"GOMODCACHE": t.TempDir(), "GOFLAGS": "-modcacherw -buildvcs=false -trimpath",
	} {
		t.Setenv(name, value)
	}
	do(t, repo, "git init --bare --initial-branch main")

	files := maps.Clone(productFiles)
	maps.Copy(files, changes)
	source = writeFiles(t, t.TempDir(), files)
	do(t, source, "git init")
	do(t, source, "git add --all")
	do(t, source, "git commit -m first")
	return source, repo
}

func tag(t *testing.T, l layout, source, repo, version string) error {
	r, err := newRelease(t.Context(), l, source, version)
	if err != nil {
		return err
	}
	_, err = r.tag(t.Context(), repo)
	return err
}

func TestLayoutFitsTheRepository(t *testing.T) {
	p, err := newPlan(dlmLayout, "../..")
	must(t, err)
	for path := range p.lowered {
		if p.tested[path] == "" {
			t.Errorf("oldest.mod lists %s, but go.mod does not", path)
		}
	}
}

func TestRelease(t *testing.T) {
	source, repo := setUp(t, nil)
	must(t, tag(t, productLayout, source, repo, "v0.1.0"))
	tags := strings.Fields(do(t, repo, "git for-each-ref --format=%(refname:short)"))
	if want := []string{"adapter/v0.1.0", "backend/v0.1.0", "cmd/tool/v0.1.0", "v0.1.0"}; !slices.Equal(tags, want) {
		t.Errorf("the references are %q, want %q", tags, want)
	}
	if parent, head := do(t, repo, "git rev-parse v0.1.0^"), do(t, source, "git rev-parse HEAD"); parent != head {
		t.Errorf("the parent is %s, want %s", parent, head)
	}
	if tests := do(t, repo, "git grep --name-only package v0.1.0 -- *test*"); tests != "v0.1.0:example_test.go" {
		t.Errorf("the release has the tests %q, want only the example that needs no other module", tests)
	}

	clone := t.TempDir()
	do(t, clone, "git clone --branch v0.1.0 "+repo+" .")
	for dir, want := range map[string]string{".": "", "backend": "v1.0.0", "cmd/tool": "v1.1.0"} {
		dir = filepath.Join(clone, dir)
		do(t, dir, "go mod tidy -diff") // compares go.sum with what it downloads
		if got := do(t, dir, "go list -m -e -f {{.Version}} example.com/client"); got != want {
			t.Errorf("%s requires the client's version %q, want %q", dir, got, want)
		}
	}
}

func TestInternalCodeOfTwoReleasesDoesNotMix(t *testing.T) {
	source, repo := setUp(t, nil)
	must(t, tag(t, productLayout, source, repo, "v0.1.0"))
	must(t, tag(t, productLayout, source, repo, "v0.2.0-rc.1"))
	app := writeFiles(t, t.TempDir(), map[string]string{"go.mod": "module app\ngo 1.26.0\n"})
	do(t, app, "go get "+product+"/backend@v0.1.0 "+product+"/adapter@v0.1.0")
	do(t, app, "go build "+product+"/backend")

	do(t, app, "go get "+product+"@v0.2.0-rc.1")
	do(t, app, "go build "+product+"/adapter") // uses only the public API
	_, err := try(t, app, "go build "+product+"/backend")
	wantError(t, err, "UpgradeAllDLMModulesToOneVersion_ThisOneIs_v0_1_0")

	do(t, app, "go get "+product+"/backend@v0.2.0-rc.1")
	do(t, app, "go build "+product+"/backend")
}

func TestBadInputChangesNothing(t *testing.T) {
	source, repo := setUp(t, nil)
	do(t, source, "git push "+repo+" HEAD:refs/tags/backend/v0.3.0")
	state := func() string { return do(t, repo, "git count-objects") + do(t, repo, "git for-each-ref") }
	before := state()

	for version, want := range map[string]string{
		"":                                   "must have the form",
		"0.1.0":                              "must have the form",
		"v0.1":                               "must have the form",
		"v0.1.0+build":                       "must have the form",
		"v0.1.0-a.lock":                      "not a valid name",
		"v2.0.0":                             "end in /v2",
		"v0.0.0-20260101000000-0123456789ab": "pseudo-version",
		"v0.3.0":                             "already has the tag backend/v0.3.0",
	} {
		wantError(t, tag(t, productLayout, source, repo, version), want)
	}
	for _, dir := range []string{filepath.Join(repo, "missing"), filepath.Join(source, "backend")} {
		wantError(t, tag(t, productLayout, source, dir, "v0.1.0"), "not a local git repository")
	}

	r, err := newRelease(t.Context(), productLayout, source, "v0.1.0")
	must(t, err)
	wantError(t, r.writeTree(t.Context(), repo), "not empty")

	for _, name := range []string{"core.go", "untracked.go"} {
		writeFiles(t, source, map[string]string{name: "package core // changed"})
		wantError(t, tag(t, productLayout, source, repo, "v0.1.0"), name)
		do(t, source, "git checkout .")
	}
	if after := state(); after != before {
		t.Errorf("the repository changed from\n%s\nto\n%s", before, after)
	}
}

func TestUnreleasableCommits(t *testing.T) {
	imports := func(pkg, path string) string { return "package " + pkg + `; import _ "` + path + `"` }
	tooNew := productLayout
	tooNew.oldest = "require example.com/client v1.2.0"
	for want, c := range map[string]struct {
		layout  layout
		changes map[string]string
	}{
		"make internal/shared a module": {productLayout, map[string]string{"internal/shared/x.go": imports("shared", "example.com/client")}},
		"reserves for programs":         {productLayout, map[string]string{"backend/x.go": imports("backend", product+"/cmd/tool/lib")}},
		"newer than the tested v1.1.0":  {tooNew, nil},
		"backend imports adapter imports backend": {productLayout, map[string]string{
			"backend/x/x.go": imports("x", product+"/adapter"), "adapter/x.go": imports("adapter", product+"/backend"),
		}},
	} {
		source, _ := setUp(t, c.changes)
		r, err := newRelease(t.Context(), c.layout, source, "v0.1.0")
		must(t, err)
		dir := filepath.Join(t.TempDir(), "tree")
		wantError(t, r.writeTree(t.Context(), dir), want)
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: the directory was created", want)
		}
	}
}
