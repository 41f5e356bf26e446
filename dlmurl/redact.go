package dlmurl

import (
	"regexp"
	"strings"

	"github.com/go-dlm/dlm/internal/setting"
)

const mask = "xxxxx"

var (
	secretParam   = regexp.MustCompile(`(?i)([?&;]\w*(?:password|passwd|pwd|token|secret)=)[^&]*`)
	secretKeyword = regexp.MustCompile(`(?is)((?:^|[^?&;\w])\w*password\s*=\s*)(?:'(?:\\+.|[^'])*'?|(?:\\+.|\S)*)`)
	// A "port" that is not a number is a password whose @HOST was cut off.
	secretPort = regexp.MustCompile(`(?s)(://[^:/?\[]*:)\d*[^\d,/?#\s"'].*`)
)

// Redact replaces the passwords and tokens in a URL, a libpq key=value string or a MySQL DSN
// with "xxxxx". It also handles malformed input, where it may hide more than
// the secret.
func Redact(url string) string {
	// The spans are found in the original text and may overlap: a password
	// parameter can contain @, and user information can contain "?password=".
	hidden := make([]bool, len(url))
	hide := func(from, to int) {
		for i := from; i < to; i++ {
			hidden[i] = true
		}
	}
	patterns := []*regexp.Regexp{secretParam, secretKeyword}
	if at := strings.LastIndexByte(url, '@'); at >= 0 {
		hide(passwordStart(url[:at]), at)
		if colon := strings.IndexByte(url[:at], ':'); colon >= 0 && setting.IsMySQLDSN(url) {
			hide(colon+1, at) // its password may contain ://
		}
	} else {
		patterns = append(patterns, secretPort)
	}
	for _, pattern := range patterns {
		for _, match := range pattern.FindAllStringSubmatchIndex(url, -1) {
			hide(match[3], match[1])
		}
	}
	var b strings.Builder
	for i := range len(url) {
		if !hidden[i] {
			b.WriteByte(url[i])
		} else if i == 0 || !hidden[i-1] {
			b.WriteString(mask)
		}
	}
	return b.String()
}

// passwordStart returns where the secret begins in the text before an @. A user
// name without a password counts as secret, because tokens are written that way.
func passwordStart(text string) int {
	if _, userinfo, ok := strings.Cut(text, "://"); ok {
		return len(text) - len(userinfo) + strings.IndexByte(userinfo, ':') + 1
	}
	if colon := strings.IndexByte(text, ':'); colon >= 0 {
		return colon + 1
	}
	return len(text)
}
