package storeurl_test

import (
	"os"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/internal/storeurl"
	"github.com/go-dlm/dlm/internal/storeurl/urltest"
)

func TestSecret(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, content := range map[string]string{
		"plain": "a b", "crlf": "\ufeffa b \r\n\r\n", "le": "\xff\xfea\x00\r\x00\n\x00", "be": "\xfe\xff\x00a",
		"nul": "a\x00", "empty": "\n", "two": "a\nb\n", "huge": strings.Repeat("a", 1<<17),
	} {
		if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	urltest.Table(t, map[string]string{
		"x://:url@h P=env":                     "url",
		"x://:@h P=env":                        "",
		"x://h?password=p@ss P=env":            "p@ss",
		"x://h?password_file=plain P=env":      "a b",
		"x://h P=env P_FILE=plain":             "env",
		"x://h P_FILE=crlf":                    "a b",
		"x://h P_FILE=le":                      "a",
		"x://h P_FILE=be":                      "a",
		"x://h P_FILE=nul":                     "error: UTF-8",
		"x://h P_FILE=empty":                   "error: is empty",
		"x://h P_FILE=two":                     "error: several lines",
		"x://h P_FILE=huge":                    "error: larger than",
		"x://h P_FILE=missing":                 "error: P_FILE: no such file; a path is needed",
		"x://h P_FILE=./missing":               "error: P_FILE: open ./missing",
		"x://:a@h?password=b":                  "error: given twice",
		"x://h?password=a&password_file=plain": "error: cannot be combined",
	}, func(u *storeurl.URL) string { return u.SecretSource("password", "P")() })
}
