package mysqlurl

import (
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/go-dlm/dlm/internal/storeurl"
)

// The names of a set of locks.
const (
	DefaultTable = "dlm_locks"
	MaxPrefixLen = 128
	TableRule    = "NAME or DATABASE.NAME, each of up to 64 letters, digits and characters of _-$"
)

var tableName = regexp.MustCompile(`^([\w$-]{1,64}\.)?[\w$-]{1,64}$`)

// ValidTable reports whether a name follows [TableRule].
func ValidTable(name string) bool { return tableName.MatchString(name) }

// ValidPrefix reports whether a prefix is UTF-8, and short enough.
func ValidPrefix(prefix string) bool { return len(prefix) <= MaxPrefixLen && utf8.ValidString(prefix) }

// QuoteTable quotes a valid name.
func QuoteTable(name string) string { return "`" + strings.Replace(name, ".", "`.`", 1) + "`" }

func (m *URL) takeNames(u *storeurl.URL) {
	if m.Prefix, _ = u.Take("prefix"); !ValidPrefix(m.Prefix) {
		u.Failf("parameter prefix must be up to %d bytes of UTF-8", MaxPrefixLen)
	}
	if m.Table, _ = u.Take("table"); m.Table != "" && !ValidTable(m.Table) {
		u.Failf("parameter table must be %s", TableRule)
	}
}

// accountPart is a user or a host, with or without quotes.
var accountPart = regexp.MustCompile(`^(?:'([\w .%/:@$+*-]+)'|([\w .%/:@$+*-]+))$`)

// Grant returns the statement that gives privileges to an existing account, which is USER or USER@HOST.
func Grant(quotedTable, privileges, account string) (string, error) {
	parts := []string{account}
	if at := strings.LastIndexByte(account, '@'); at >= 0 {
		parts = []string{account[:at], account[at+1:]}
	}
	for i, part := range parts {
		match := accountPart.FindStringSubmatch(part)
		if match == nil {
			return "", fmt.Errorf("the account is %q, must be USER or USER@HOST, of letters, digits and characters of _.%%/:@$+*-", account)
		}
		parts[i] = "`" + match[1] + match[2] + "`"
	}
	// Without this mode, MariaDB would create a missing account, with no password.
	return "/*M! SET STATEMENT sql_mode = 'NO_AUTO_CREATE_USER' FOR */\nGRANT " + privileges + " ON " +
		quotedTable + " TO " + strings.Join(parts, "@"), nil
}
