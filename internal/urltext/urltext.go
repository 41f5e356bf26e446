// Package urltext turns what users type for a store or a journal into a URL.
package urltext

import (
	"errors"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"unicode"

	"github.com/go-dlm/dlm/internal/setting"
)

var (
	schemePattern     = regexp.MustCompile(`^([a-zA-Z][a-zA-Z0-9+.-]*):`)
	keywordPattern    = regexp.MustCompile(`^[a-z_]+\s*=`)
	assignmentPattern = regexp.MustCompile(`^(export )?\w+=["']?[\w+]+://`)
	pathPattern       = regexp.MustCompile(`^(\.{0,2}|~)/|^[^:@=$~"']+\.(db|sqlite3?)$`)
	hostPortPattern   = regexp.MustCompile(`^[\w.-]+:\d+($|[,/])`)
)

// Normalize returns the scheme that handles text, and the text to give to its
// parser.
func Normalize(text string, env setting.Env) (scheme, normalized string, err error) {
	text = trim(text)
	switch {
	case text == "":
		return "", "", errors.New("the URL is empty")
	case assignmentPattern.MatchString(text):
		return "", "", errors.New("remove the NAME= in front of the URL")
	case keywordPattern.MatchString(text):
		return "postgres", text, nil
	case pathPattern.MatchString(text):
		text, err = fileURL(text, env)
		return "sqlite", text, err
	case setting.IsMySQLDSN(text):
		return "mysql", text, nil
	}
	match := schemePattern.FindStringSubmatch(text)
	if match == nil || hostPortPattern.MatchString(text) {
		return "", "", ErrNoScheme
	}
	scheme = strings.ToLower(match[1])
	return scheme, scheme + text[len(scheme):], nil
}

// ErrNoScheme reports text that is neither a URL nor a path.
var ErrNoScheme = errors.New("the URL has no scheme; write redis://HOST:PORT, postgres://HOST:PORT/DATABASE, " +
	"mysql://HOST:PORT/DATABASE, kubernetes://NAMESPACE, etcd://HOST:PORT, consul://HOST:PORT or zk://HOST:PORT, or the absolute path of a file")

// trim removes what environment files and copying leave around a URL. Left in
// place, it would become part of a path or prefix and select different locks.
func trim(text string) string {
	for {
		text = strings.TrimFunc(text, func(r rune) bool { return unicode.IsSpace(r) || r == '\ufeff' || r == '\u200b' })
		inner, quoted := unquote(text)
		if !quoted {
			return text
		}
		text = inner
	}
}

func unquote(text string) (string, bool) {
	for _, pair := range [][2]string{{`"`, `"`}, {"'", "'"}, {"`", "`"}, {"“", "”"}, {"‘", "’"}} {
		if rest, ok := strings.CutPrefix(text, pair[0]); ok {
			return strings.CutSuffix(rest, pair[1])
		}
	}
	return text, false
}

// fileURL turns a plain path into a sqlite URL.
func fileURL(path string, env setting.Env) (string, error) {
	switch {
	case strings.HasPrefix(path, "//"):
		return "", ErrNoScheme
	case strings.Contains(path, "?"):
		return "", errors.New("a plain path takes no parameters; write sqlite:///PATH?NAME=VALUE")
	case strings.HasSuffix(path, ".sock"), strings.Contains(path, ".s.PGSQL."):
		return "", errors.New("the path looks like a socket; write redis+unix:///PATH or postgres:///DATABASE?host=/DIRECTORY")
	}
	if rest, ok := strings.CutPrefix(path, "~/"); ok {
		home, _ := env("HOME")
		if !filepath.IsAbs(home) {
			return "", errors.New("cannot expand ~ because HOME is not set; write an absolute path")
		}
		path = home + "/" + rest
	}
	abs, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	if strings.HasSuffix(path, "/") {
		return "", errors.New("the path names a directory; add a file name such as locks.db")
	}
	return (&url.URL{Scheme: "sqlite", Path: abs}).String(), nil
}
