package verify

import (
	"net/url"
	"regexp"
	"strings"

	"github.com/go-dlm/dlm/dlmurl"
)

// mask is what dlmurl.Redact puts in place of a secret.
const mask = "xxxxx"

// secretsOf returns a replacer that hides the URL's secrets in any text.
func secretsOf(storeURL string) *strings.Replacer {
	redacted := dlmurl.Redact(storeURL)
	if redacted == storeURL {
		return strings.NewReplacer()
	}
	pairs := []string{storeURL, redacted}
	pattern := strings.ReplaceAll(regexp.QuoteMeta(string([]rune(redacted))), mask, "(.+)")
	for _, secret := range regexp.MustCompile("(?s)^" + pattern + "$").FindStringSubmatch(storeURL) {
		pairs = append(pairs, secret, mask)
		if decoded, err := url.PathUnescape(secret); err == nil {
			pairs = append(pairs, decoded, mask)
		}
	}
	return strings.NewReplacer(pairs...)
}
