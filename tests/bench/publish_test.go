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
	const sections = "kept\n<!-- comparison -->\nold\n<!-- /comparison --><!-- growth -->\n<!-- /growth --><!-- targets -->\n<!-- /targets -->"
	if err := errors.Join(r.write(file), os.WriteFile(page, []byte(sections), 0o600), publish([]string{page, file})); err != nil {
		t.Fatal(err)
	}
	for name, parts := range map[string][]string{
		"page.md":             {"kept\n<!-- comparison -->\n| Store |", "| dlm-etcd | - | - | 100 |", "| 0.50 (100 / 200) | no |"},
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
