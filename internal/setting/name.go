package setting

import (
	"errors"
	"regexp"
	"strings"
	"unicode"
)

// unexpanded matches a reference to a variable in the syntax of a shell, Kubernetes or a template.
var unexpanded = regexp.MustCompile(`\$[A-Z_][A-Z0-9_]+\b|\$\{[^}]*\}+|\$\([^)]*\)|\{\{[^}]*\}\}`)

func isInvisible(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) }

// TrimName removes the spaces and invisible characters, such as a byte order mark, around a name.
func TrimName(name string) string { return strings.TrimFunc(name, isInvisible) }

// CheckName refuses what files and command substitutions leave in a key or a part of one.
// Such a name looks like the intended one, but selects another lock.
func CheckName(name string) error {
	switch {
	case strings.ContainsAny(name, "\r\n\u0085\u2028\u2029"):
		return errors.New("contains a line break")
	case strings.ContainsRune(name, '\ufeff'):
		return errors.New("contains a byte order mark")
	case TrimName(name) != name:
		return errors.New("begins or ends with a space or an invisible character")
	}
	return nil
}

// Unexpanded returns the first reference to a variable in text, or "".
func Unexpanded(text string) string { return unexpanded.FindString(text) }
