package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestPublish(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	page, file := filepath.Join(dir, "page.md"), filepath.Join(dir, "etcd.json")
	r := report{Store: "etcd", Servers: "etcd <3>", Measurements: outcomes{
		{Row: "mutex", Workload: w2, Figures: figures{"rate": 200}},
		{Row: "dlm-etcd", Workload: w2, Figures: figures{"rate": 100}},
	}}
	raftFile, releasedFile := filepath.Join(dir, "raft.json"), filepath.Join(dir, "released.json")
	raft := report{Store: "raft", Servers: "three", Measurements: outcomes{
		{Row: "dlm-json", Workload: w2, Figures: figures{"rate": 50}},
		{Row: "dlm-raft-x16", Workload: w8, Figures: figures{"rate": 900, "pairP50": 10, "pairP99": 20}},
	}}
	cells := func(data string) map[string]string {
		return map[string]string{"Data, MiB": data, "Server memory, MiB": "-"}
	}
	released := releasedReport{[]releasedSummary{{"redis", 7, cells("1"), cells("9"), cells("2")}}}
	var sections strings.Builder
	sections.WriteString("kept\n")
	for _, name := range []string{"comparison", "recovery", "callers", "growth", "released"} {
		sections.WriteString("<!-- " + name + " -->\nold\n<!-- /" + name + " -->")
	}
	err := errors.Join(writeJSON(file, &r), writeJSON(raftFile, &raft), writeJSON(releasedFile, &released),
		os.WriteFile(page, []byte(sections.String()), 0o600), publish([]string{page, file, raftFile, releasedFile}))
	if err != nil {
		t.Fatal(err)
	}
	for name, parts := range map[string][]string{
		"page.md": {
			"kept\n<!-- comparison -->\n| Store |", "| dlm-etcd | - | - | 100 |", "| dlm-json | - | - | 50 |",
			"| three | dlm-raft-x16 | 900 | 10 | 20 |\n<!-- /callers -->", "| redis | 7 | 1 → 9 → 2 | - |",
			"<!-- growth -->\nold\n<!-- /growth -->",
		},
		"images/bench-w2.svg": {"etcd &lt;3&gt;", `width="420"`, `width="210"`},
	} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		for _, want := range parts {
			if !strings.Contains(string(text), want) {
				t.Errorf("%s lacks %q (%v):\n%s", name, want, err, text)
			}
		}
	}
	if err := publish([]string{file, file}); err == nil || !strings.Contains(err.Error(), "no section") {
		t.Errorf("a page without sections: %v", err)
	}
}
