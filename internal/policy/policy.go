// Package policy holds the admission checks that package secure and the daemon
// share. The bounds are arguments, and so are the names of the settings that
// errors cite.
package policy

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// Unlimited disables a rate or a quota.
const Unlimited = -1

// CheckKey requires UTF-8 of 1 to maxLen bytes.
func CheckKey(key string, maxLen int, setting string) error {
	switch {
	case key == "":
		return errors.New("the key is empty")
	case len(key) > maxLen:
		return fmt.Errorf("the key has %d bytes, must have at most %d (%s)", len(key), maxLen, setting)
	case !utf8.ValidString(key):
		return errors.New("the key is not valid UTF-8")
	}
	return nil
}

// CheckPrefix requires the key to begin with one of the prefixes.
func CheckPrefix(key string, prefixes []string, setting string) error {
	for _, prefix := range prefixes {
		if strings.HasPrefix(key, prefix) {
			return nil
		}
	}
	if len(prefixes) == 0 {
		return fmt.Errorf("the client may use no keys (%s)", setting)
	}
	quoted := make([]string, len(prefixes))
	for i, prefix := range prefixes {
		quoted[i] = strconv.Quote(prefix)
	}
	return fmt.Errorf("the key must begin with %s (%s)", strings.Join(quoted, " or "), setting)
}

// CheckTTL requires a TTL within the inclusive bounds.
func CheckTTL(ttl, minTTL, maxTTL time.Duration, setting string) error {
	if ttl < minTTL || ttl > maxTTL {
		return fmt.Errorf("ttl is %v, must be between %v and %v (%s)", ttl, minTTL, maxTTL, setting)
	}
	return nil
}

// Exhausted reports whether one more use would exceed the quota.
func Exhausted(quota, used int) bool { return quota != Unlimited && used >= quota }
