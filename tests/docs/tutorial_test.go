package docs_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// tutorialScript joins the tutorial's shell blocks, and saves its Go program where
// the text says.
func tutorialScript(t *testing.T) string {
	var script strings.Builder
	for _, block := range codeBlock.FindAllStringSubmatch(pages(t)["docs/tutorial.md"], -1) {
		switch block[1] {
		case "sh":
			script.WriteString(block[2])
		case "go":
			script.WriteString("cat >\"$dir/main.go\" <<'EOF'\n" + block[2] + "EOF\n")
		}
	}
	return script.String()
}

var tutorialOutput = regexp.MustCompile(`^start (\d+)\ndone (\d+)\nstart (\d+)\ndone (\d+)\nstart (\d+)\ndone (\d+)\n` +
	`KEY .*\ndeploy .*\nexit code 75\ndeploying\nrecovered\nlock lost: true\nwrite rejected: true\nnew balance\n$`)

func TestTutorial(t *testing.T) {
	t.Parallel()
	// Build outside the checkout, and link only the store that the tutorial uses.
	bin := filepath.Join(t.TempDir(), "bin")
	script := strings.NewReplacer(
		"-o bin/", "-tags=no_consul,no_etcd,no_kubernetes,no_mysql,no_postgres,no_redis,no_remote,no_serve,no_zk -o '"+bin+"/'",
		"$PWD/bin", bin,
	).Replace(tutorialScript(t))
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
	cmd.Dir, cmd.Stderr = "../..", t.Output()
	cmd.Env = append(os.Environ(), "TMPDIR="+t.TempDir(), "GOFLAGS=-buildvcs=false -trimpath -ldflags=-s")
	out, err := cmd.Output()
	match := tutorialOutput.FindStringSubmatch(string(out))
	if err != nil || match == nil {
		t.Fatalf("%v; output:\n%s", err, out)
	}
	var last int64
	for i := 1; i < len(match); i += 2 {
		token, err := strconv.ParseInt(match[i], 10, 64)
		if err != nil || token <= last || match[i+1] != match[i] {
			t.Fatalf("the jobs did not take turns with rising tokens:\n%s", out)
		}
		last = token
	}
}
