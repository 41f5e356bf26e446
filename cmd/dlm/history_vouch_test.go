package main

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/history"
)

func TestJournalOfAClusterProvesNothingForAnotherStore(t *testing.T) {
	t.Parallel()
	journal, store := filepath.Join(t.TempDir(), "history.db"), newStore(t)
	loc, err := history.Parse("sqlite://"+journal, nil)
	if err != nil {
		t.Fatal(err)
	}
	cluster := history.NewRecorder(loc, &history.Options{Name: "node", Complete: true})
	acquire(t, manager(t, store), "k", nil) // the manager has no recorder
	at := "--at=" + time.Now().Format(time.RFC3339Nano)
	if err := cluster.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, backend := range []string{store, "no-such-scheme://"} {
		if out := ok(t, backend, "history", "--journal", journal, "k", at); !strings.Contains(out, "No recorded hold matches.") {
			t.Errorf("the history of %s is:\n%s", backend, out)
		}
		if out := ok(t, backend, "history", "--journal", journal, "--json", "k", at); !strings.Contains(out, `"complete":false`) {
			t.Errorf("the history of %s is %s", backend, out)
		}
	}
	if err := cluster.Close(t.Context()); err != nil {
		t.Error(err)
	}
}
