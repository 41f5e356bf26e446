package clusterdir

import (
	"fmt"
	"maps"
	"regexp"
	"testing"

	"github.com/go-dlm/dlm/internal/daemon/daemontest"
)

func TestFilesThatANodeDoesNotUseAreRefused(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	daemontest.WantText(t, fmt.Sprint(f.must(f.AddClient(Client{Name: "a", Prefixes: []string{"a/,b/"}})).Warnings), "repeat --prefix")
	original := f.files()["n2/dlm.yaml"]
	set := func(setting, value string) {
		f.write("n2/dlm.yaml", regexp.MustCompile(`(?m)^`+setting+`:.*`).ReplaceAllString(original, setting+": "+value))
	}
	type operation = func() (Result, error)
	renew := func() (Result, error) { return f.Renew(nil, Lifetimes{}) }
	rotate := func() (Result, error) { return f.RotateCA(Trust, Lifetimes{}) }
	move := func() (Result, error) { return f.MoveNodes([]string{"n2=d.test"}, Lifetimes{}) }
	add := func() (Result, error) { return f.AddClient(Client{Name: "b"}) }
	remove := func() (Result, error) { return f.RemoveClient("a") }
	for setting, operations := range map[string][]operation{
		"clients-file": {add, remove}, "tls-cert": {renew, rotate, move}, "tls-key": {renew, rotate, move},
		"peer-cert": {renew, rotate}, "peer-key": {renew, rotate}, "peer-ca": {renew, rotate},
	} {
		set(setting, "other")
		before := f.files()
		for _, operation := range operations {
			_, err := operation()
			daemontest.WantError(t, err, ErrInvalid, f.ConfigFile("n2"), setting)
		}
		if !maps.Equal(before, f.files()) {
			t.Errorf("%s: the files changed", setting)
		}
	}
	set("clients-file", f.path("n2", clientsFile))
	f.must(remove())
}
