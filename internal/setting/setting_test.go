package setting_test

import (
	"fmt"
	"os"
	"os/user"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/setting"
)

func TestParseDuration(t *testing.T) {
	const day = 24 * time.Hour
	for text, want := range map[string]time.Duration{
		"1d": day, "366d": 366 * day, "0.5d": day / 2, "1d12h": day + day/2, "1h1d": day + time.Hour, "-1d": -day, " 90s\r": 90 * time.Second,
		"": 0, "d": 0, "1": 0, "1d5": 0, "1dd": 0, "1day": 0, "1 d": 0, "1.2.3d": 0, "999999d": 0,
	} {
		if got, err := setting.ParseDuration(text); got != want || (err != nil) != (want == 0) {
			t.Errorf("%q: got %v, %v, want %v", text, got, err, want)
		}
	}
}

func TestPath(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	for _, name := range []string{"~/old", "$share"} {
		if err := os.MkdirAll(name, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	root, err := user.LookupId("0")
	if err != nil {
		t.Fatal(err)
	}
	vars := map[string]string{"HOME": "/home/u", "NODE": "n1", "EMPTY": "", "NESTED": "$NODE"}
	env := func(name string) (string, bool) { return vars[name], vars[name] != "" }
	for path, want := range map[string]string{
		"":                        "",
		"a/~/b~":                  "a/~/b~",
		"/mnt/c$/$1":              "/mnt/c$/$1",
		"~/dlm":                   "/home/u/dlm",
		"~" + root.Username + "/": root.HomeDir + "/",
		"$HOME/${NODE}x/$NODE":    "/home/u/n1x/n1",
		"~/$NESTED":               "/home/u/$NODE",
		dir + "/$NODE/raft":       dir + "/n1/raft",
		"~/old":                   "~/old",
		dir + "/$share/new":       dir + "/$share/new",
	} {
		if got, err := setting.Path(path, env); got != want || err != nil {
			t.Errorf("%q: got %q, %v, want %q", path, got, err, want)
		}
	}
	delete(vars, "HOME")
	for path, want := range map[string]string{
		"~/dlm": "HOME is not set", "$HOME/dlm": `"HOME" is not set`, "/a/$EMPTY": `"EMPTY" is not set`,
		"${NODE:-a}": `"NODE:-a" is not set`, "~no-such-user/dlm": `no user "no-such-user"`,
	} {
		if got, err := setting.Path(path, env); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: got %q, %v, want the error %s", path, got, err, want)
		}
	}
}
