package access

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// wildcardHint explains the first prefix that looks like a pattern, or returns "".
// Such a prefix is still valid, because keys may contain "*".
func wildcardHint(prefixes []string) string {
	for _, prefix := range prefixes {
		switch before, _, found := strings.Cut(prefix, "*"); {
		case found && before == "":
			return fmt.Sprintf("* is not a wildcard in the prefix %q; leave the prefixes out to allow all keys", prefix)
		case found:
			return fmt.Sprintf("* is not a wildcard in the prefix %q; write %q to allow all keys that begin with it", prefix, before)
		}
	}
	return ""
}

// Warnings describes entries that are valid but probably do not do what was meant.
func (a *Authenticator) Warnings() (warnings []string) {
	a.mu.RLock()
	defer a.mu.RUnlock()
	for _, name := range slices.Sorted(maps.Keys(a.byName)) {
		if hint := wildcardHint(a.byName[name].prefixes); hint != "" {
			warnings = append(warnings, fmt.Sprintf("%s: client %q: %s", a.file, name, hint))
		}
	}
	return warnings
}
