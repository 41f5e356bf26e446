package setting

import (
	"regexp"
	"strings"
)

var (
	dsnAddress   = regexp.MustCompile(`(^|@)(tcp[46]?|unix)\(`)
	dsnNoAddress = regexp.MustCompile(`@(tcp[46]?|unix)?/`)
	urlStart     = regexp.MustCompile(`^[a-zA-Z][a-zA-Z0-9+.-]*://?`)
)

// IsMySQLDSN reports whether text is meant as USER:PASSWORD@tcp(HOST)/DATABASE, the same
// with unix(PATH), or the same without an address. It has no scheme in front.
func IsMySQLDSN(text string) bool {
	start := urlStart.FindString(text)
	return dsnAddress.MatchString(text) && !strings.HasSuffix(start, "//") || dsnNoAddress.MatchString(text) && start == ""
}
