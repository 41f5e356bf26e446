package main

import (
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/setting"
)

var passwordKeyword = regexp.MustCompile(`(^|\s)(ssl)?password\s*=`)

var privateKey = regexp.MustCompile(`(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----(.*?-----END [A-Z ]*-----|.*)`)

// urlSecret does not match a user name alone.
var urlSecret = regexp.MustCompile(`(?s)://.*(:.*@|password=|token=)`)

// redactKey hides the secrets of a store URL that was given as a key. Other keys,
// including other URLs, are data and stay as they are.
func redactKey(key string) string {
	if isStoreURL(key) && urlSecret.MatchString(key) || passwordKeyword.MatchString(key) || setting.IsMySQLDSN(key) {
		return dlmurl.Redact(key)
	}
	return key
}

// redact hides the secrets of URLs that appear anywhere on the command line. A
// URL in the wrong position is echoed as a key, a command or a flag value.
func (a *app) redact(text string) string {
	for _, arg := range a.args {
		if privateKey.MatchString(arg) {
			text = privateKey.ReplaceAllString(text, "(a private key)")
		}
		if strings.HasPrefix(arg, "-") {
			_, arg, _ = strings.Cut(arg, "=")
		}
		if !strings.Contains(arg, "://") && !passwordKeyword.MatchString(arg) && !setting.IsMySQLDSN(arg) {
			continue
		}
		if safe := dlmurl.Redact(arg); safe != arg {
			text = strings.NewReplacer(strconv.Quote(arg), strconv.Quote(safe), display.ShellQuote(arg), display.ShellQuote(safe), arg, safe).Replace(text)
		}
	}
	return text
}

// redactingWriter applies redact to each write.
type redactingWriter struct {
	app *app
	w   io.Writer
}

func (r redactingWriter) Write(p []byte) (int, error) {
	if _, err := io.WriteString(r.w, r.app.redact(string(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}

// isStoreURL reports whether text starts with a registered scheme.
func isStoreURL(text string) bool {
	scheme, _, ok := strings.Cut(text, "://")
	return ok && slices.Contains(dlmurl.Schemes(), scheme)
}

// warnIfURL warns about a store URL given in place of a key.
func (a *app) warnIfURL(key string) {
	if isStoreURL(key) && a.backend == "" {
		a.say("warning: %s is used as a key; to select a store, write --backend URL", display.Quote(key))
	}
}

// syntaxError reports an error from the command line parser, which may quote
// any part of an argument.
func (a *app) syntaxError(err error, command string) *exitError {
	hint := "see " + command + " --help"
	if a.backend == "" && slices.ContainsFunc(a.args, func(arg string) bool { return isStoreURL(arg) || strings.HasPrefix(arg, "-backend") }) {
		hint = "to select a store, write --backend URL"
	}
	return usageError("%s; %s", dlmurl.Redact(err.Error()), hint)
}
