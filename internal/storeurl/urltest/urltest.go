// Package urltest has fixtures for the tests of URL parsers.
package urltest

import (
	"strings"
	"testing"

	"github.com/go-dlm/dlm/internal/storeurl"
)

// Parse parses a line of the form "URL NAME=value ...", where the pairs are the
// whole environment.
func Parse(t testing.TB, line string) *storeurl.URL {
	t.Helper()
	words := strings.Fields(line)
	u, err := storeurl.Parse(words[0], func(name string) (string, bool) {
		for _, pair := range words[1:] {
			if value, ok := strings.CutPrefix(pair, name+"="); ok {
				return value, true
			}
		}
		return "", false
	})
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	return u
}

// Table checks what describe returns for each line. A wanted text that starts
// with "error: " must be part of the URL's error instead.
func Table(t *testing.T, cases map[string]string, describe func(*storeurl.URL) string) {
	t.Helper()
	for line, want := range cases {
		u := Parse(t, line)
		got := describe(u)
		err := u.Err()
		part, wantErr := strings.CutPrefix(want, "error: ")
		if wantErr != (err != nil) || wantErr && !strings.Contains(err.Error(), part) || !wantErr && got != want {
			t.Errorf("%s: got %q, %v, want %q", line, got, err, want)
		}
	}
}
