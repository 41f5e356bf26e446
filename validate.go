package dlm

import (
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-dlm/dlm/internal/lease"
)

// Bounds on arguments.
const (
	// MaxKeyLen is the maximum length of a key in bytes.
	MaxKeyLen = 512
	// MinTTL is the shortest time to live. Backends may raise it further.
	MinTTL = time.Millisecond
	// MaxTTL is the longest time to live.
	MaxTTL = 366 * 24 * time.Hour
	// maxLimit bounds the permits of a key.
	maxLimit = 1 << 30
	// maxLabelLen bounds the label in a lock value.
	maxLabelLen = 128
)

// checkKey reports what is wrong with a key.
func checkKey(key string) error { return checkKeyAs("key", key) }

// checkKeyAs is checkKey with a name for the key in the error message.
func checkKeyAs(name, key string) error {
	switch {
	case key == "":
		return invalidf("%s is empty", name)
	case len(key) > MaxKeyLen:
		return invalidf("%s has %d bytes, must have at most %d", name, len(key), MaxKeyLen)
	case !utf8.ValidString(key):
		return invalidf("%s %q is not valid UTF-8", name, key)
	}
	return nil
}

func checkTTL(ttl time.Duration) error {
	if ttl < MinTTL || ttl > MaxTTL {
		return invalidf("ttl is %v, must be between %v and %v", ttl, MinTTL, MaxTTL)
	}
	return nil
}

// checkLabel validates a label. The error message calls it name.
func checkLabel(name, label string) error {
	if len(label) > maxLabelLen {
		return invalidf("%s has %d bytes, must have at most %d", name, len(label), maxLabelLen)
	}
	if !utf8.ValidString(label) || strings.ContainsFunc(label, func(r rune) bool { return r <= ' ' || r == 0x7f }) {
		return invalidf("%s %q must be printable UTF-8 without spaces", name, label)
	}
	return nil
}

// checkRenewInterval rejects a renewal interval that would let a lease expire.
func (c *LockConfig) checkRenewInterval(ttl time.Duration) error {
	if c.AutoRenew == Off || c.RenewInterval == 0 {
		return nil
	}
	if limit := ttl - lease.DriftMargin(ttl); c.RenewInterval >= limit {
		return invalidf("LockConfig.RenewInterval is %v, must be below %v for a ttl of %v", c.RenewInterval, limit, ttl)
	}
	return nil
}

// checkAutoRenew refuses a manager that does not renew its locks.
func (c *LockConfig) checkAutoRenew(what string) error {
	if c.AutoRenew == Off {
		return invalidf("LockConfig.AutoRenew is Off, must be On for %s", what)
	}
	return nil
}

// checkTerm rejects a configuration under which a leader could not keep its term.
func (c *LockConfig) checkTerm(grace time.Duration) error {
	if c.MaxHold > 0 && c.MaxHold <= grace {
		return invalidf("LockConfig.MaxHold is %v, must exceed ElectionConfig.Grace, %v", c.MaxHold, grace)
	}
	return c.checkAutoRenew("an election")
}
