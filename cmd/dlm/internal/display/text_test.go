package display_test

import (
	"testing"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
)

func TestQuote(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"":              `""`,
		"-":             `"-"`,
		"plain:key/1":   "plain:key/1",
		"größe":         "größe",
		"with space":    `"with space"`,
		"tab\t":         `"tab\t"`,
		"\x1b[2J":       `"\x1b[2J"`,
		"back\\slash":   `"back\\slash"`,
		`"quoted"`:      `"\"quoted\""`,
		"rtl\u202eevil": `"rtl\u202eevil"`,
	} {
		if got := display.Quote(in); got != want {
			t.Errorf("Quote(%q) = %s, want %s", in, got, want)
		}
	}
	for in, want := range map[string]string{"k": "k", "a b": "'a b'", "it's": `'it'\''s'`, "$x": "'$x'", "-x": "'-x'", "": "''", "\n": `"\n"`} {
		if got := display.ShellQuote(in); got != want {
			t.Errorf("ShellQuote(%q) = %s, want %s", in, got, want)
		}
	}
}
