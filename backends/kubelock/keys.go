package kubelock

import (
	"crypto/sha256"
	"encoding/base32"
	"regexp"
	"strings"

	"github.com/go-dlm/dlm/driver/cas"
)

const (
	maxReadable = 40
	hashLength  = 26 // 130 bits
)

var notAlphanumeric = regexp.MustCompile(`[^a-z0-9]+`)

// leaseName returns a DNS name for a key. Only its hash tells keys apart.
func leaseName(prefix, key string) string {
	if key == cas.FloorKey {
		return prefix + "-token-floor"
	}
	// strings.ToLower depends on the Unicode version, and names must never change.
	readable := notAlphanumeric.ReplaceAllString(strings.Map(lowerASCII, key), "-")
	if readable = strings.Trim(readable[:min(len(readable), maxReadable)], "-"); readable != "" {
		readable += "-"
	}
	sum := sha256.Sum256([]byte(prefix + "/" + key))
	return prefix + "-" + readable + strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])[:hashLength])
}

func lowerASCII(r rune) rune {
	if 'A' <= r && r <= 'Z' {
		return r + 'a' - 'A'
	}
	return r
}
