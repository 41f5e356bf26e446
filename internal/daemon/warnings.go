package daemon

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/go-dlm/dlm/internal/urltext"
)

// settingWarnings describes settings that are valid but cannot work as they were meant.
func (c *Config) settingWarnings() (warnings []string) {
	for _, host := range c.allowedHosts {
		if advice := allowedHostAdvice(host); advice != "" {
			warnings = append(warnings, fmt.Sprintf("allowed-hosts: %q never matches; %s", host, advice))
		}
	}
	if err := urltext.CheckNames(c.storeURL); err != nil {
		warnings = append(warnings, "store: "+err.Error())
	} else if warning := urltext.NameWarning(c.storeURL); warning != "" {
		warnings = append(warnings, "store: "+warning)
	}
	if chain := c.credentials.inUse()["tls-cert"]; chain != nil {
		if err := checkHostNames(chain[0]); err != nil {
			warnings = append(warnings, fmt.Sprintf("tls-cert: %v", err))
		}
	}
	return warnings
}

// allowedHostAdvice returns "" for an entry that can match.
func allowedHostAdvice(entry string) string {
	host := entry
	if _, rest, ok := strings.Cut(host, "://"); ok {
		host = rest
	}
	host, _, _ = strings.Cut(host, "/")
	if strings.Count(host, ":") == 1 || strings.HasPrefix(host, "[") {
		host = (&url.URL{Host: host}).Hostname()
	}
	switch {
	case entry == "*":
	case strings.Contains(host, "*"), strings.HasPrefix(host, "."):
		return `list each name in full, or write "*" alone for any host`
	case host != entry:
		return fmt.Sprintf("write only the name, %q", host)
	}
	return ""
}
