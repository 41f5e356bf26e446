package sqlitelock_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/dlmurl"
)

func TestHomeDirectoryInURL(t *testing.T) {
	env := func(name string) (string, bool) { return map[string]string{"HOME": "/home/a b"}[name], true }
	for url, want := range map[string]string{
		"sqlite://~/l.db":                      "sqlite at /home/a b/l.db <nil>",
		"sqlite:~/l%20m.db?liveness_window=1s": "sqlite at /home/a b/l m.db <nil>",
		"sqlite://${HOME}/l.db":                "sqlite at /home/a b/l.db <nil>",
		"sqlite:///data/$HOME/~/l.db":          "sqlite at /data/$HOME/~/l.db <nil>",
		"sqlite://$UNSET/l.db":                 `"UNSET" is not set`,
		// Older versions take these literally, so expanding them would split the locks.
		"sqlite:///~/missing.db":     "write sqlite://~/missing.db",
		"sqlite:///$HOME/missing.db": "write sqlite://$HOME/missing.db",
	} {
		if got := fmt.Sprint(dlmurl.Parse(url, env)); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", url, got, want)
		}
	}
}
