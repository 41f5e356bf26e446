// Package display formats values and errors for an operator, and writes progress messages
// to standard error.
package display

import (
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-dlm/dlm/internal/sharing"
)

// Quote shows a text so that it cannot do anything to a terminal or a table:
// what is not printable, and what would be ambiguous, is shown as in Go.
func Quote(s string) string {
	q := strconv.Quote(s)
	if q[1:len(q)-1] == s && s != "" && s != "-" && !strings.Contains(s, " ") {
		return s
	}
	return q
}

// Holder shows a lock's value in a sentence, with its role in plain words.
func Holder(owner string) string {
	p := sharing.Describe(owner)
	return Quote(p.Value()) + p.Note()
}

// Printable shows a sentence so that it cannot do anything to a terminal.
func Printable(s string) string {
	return strings.Map(func(r rune) rune {
		if !strconv.IsPrint(r) {
			return utf8.RuneError
		}
		return r
	}, s)
}

// ShellQuote shows a text as it can be pasted into a shell, if that is possible.
func ShellQuote(s string) string {
	plain := func(r rune) bool {
		return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("_-./:@%+=,", r)
	}
	if s != "" && !strings.ContainsFunc(s, func(r rune) bool { return !plain(r) }) && s[0] != '-' {
		return s
	}
	if q := strconv.Quote(s); strings.Trim(q, `"`) == s {
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}
	return Quote(s)
}

// Round makes a duration readable: three digits or so, and no nanoseconds.
func Round(d time.Duration) time.Duration {
	switch {
	case d >= 10*time.Second:
		return d.Round(time.Second)
	case d >= time.Second:
		return d.Round(100 * time.Millisecond)
	}
	return d.Round(time.Millisecond)
}
