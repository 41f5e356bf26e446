package setting

import "regexp"

var (
	dsnAddress = regexp.MustCompile(`(^|@)(tcp[46]?|unix)\(`)
	urlScheme  = regexp.MustCompile(`^[a-zA-Z][a-zA-Z0-9+.-]*://`)
)

// IsMySQLDSN reports whether text is meant as USER:PASSWORD@tcp(HOST)/DATABASE, or the
// same with unix(PATH), and has no scheme in front.
func IsMySQLDSN(text string) bool {
	return dsnAddress.MatchString(text) && !urlScheme.MatchString(text)
}
