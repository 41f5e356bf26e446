package check

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/driver"
)

// The search for other programs' keys reads up to scanPages pages of scanCount keys. That
// is more than the 16,384 high-water marks that locks leave behind.
const (
	scanPages = 20
	scanCount = 1000
)

const flushEffect = "deletes held locks and the marks of finished jobs, so a lock gets two holders and a job runs twice"

var (
	callsField    = regexp.MustCompile(`^calls=(\d+)`)
	databaseField = regexp.MustCompile(`^db\d+$`)
)

// flushes reports whether FLUSHDB or FLUSHALL has deleted locks, or is likely to.
func (c *Checker) flushes(ctx context.Context) {
	all, one := c.calls("flushall"), c.calls("flushdb")
	shared, known := c.hasOtherKeys(ctx)
	separate := "give locks a database of their own on all clients, such as /1 at the end of the URL, or a server of their own"
	if c.options.DB != 0 {
		separate = fmt.Sprintf("make sure that no other program uses or flushes database %d, or give locks a server of their own", c.options.DB)
	}
	if c.inCluster {
		separate = "a cluster has only one database, so give locks a cluster or a server of their own"
	}
	const reset = "; after that, CONFIG RESETSTAT clears this finding"
	history := func(command string, calls int) string {
		return fmt.Sprintf("%s has run on this server (calls since its start: %d)", command, calls)
	}
	if all > 0 {
		c.add(checkFlush, driver.SeverityWarning, history("FLUSHALL", all)+": in every database, it "+flushEffect,
			"give locks a server of their own, or deny the command to other programs (ACL SETUSER NAME -flushall)"+reset)
	}
	switch {
	// The server does not count calls by database. If the locks have one of their own and
	// another is in use, that one was probably flushed.
	case one > 0 && c.options.DB != 0 && known && !shared && c.usesOtherDatabase():
		c.add(checkFlush, driver.SeverityUnknown, history("FLUSHDB", one)+", in a database that it does not record; "+
			"that of the locks has no other keys", fmt.Sprintf("make sure that nothing flushes database %d", c.options.DB))
	case one > 0:
		c.add(checkFlush, driver.SeverityWarning, history("FLUSHDB", one)+": in the locks' database, it "+flushEffect, separate+reset)
	case shared:
		c.add(checkFlush, driver.SeverityWarning,
			"the locks' database also has other keys: clearing those with FLUSHDB "+flushEffect, separate)
	case all == 0 && known && len(c.Info) > 0:
		c.ok(checkFlush, "the database has no other keys, and the server reports no FLUSHDB or FLUSHALL")
	}
}

// calls returns how often the server has run a command since its statistics were reset.
func (c *Checker) calls(command string) (n int) {
	if match := callsField.FindStringSubmatch(c.Info["cmdstat_"+command]); match != nil {
		n, _ = strconv.Atoi(match[1]) // only digits
	}
	return n
}

// usesOtherDatabase reports whether a database other than the locks' has a key.
func (c *Checker) usesOtherDatabase() bool {
	for name := range c.Info {
		if databaseField.MatchString(name) && name != fmt.Sprint("db", c.options.DB) {
			return true
		}
	}
	return false
}

// hasOtherKeys searches the locks' database for a key of another program. Keys that begin
// with "dlm" belong to other locks or to fences.
func (c *Checker) hasOtherKeys(ctx context.Context) (found, known bool) {
	cursor := "0"
	for range scanPages {
		reply, err := c.Command(ctx, "scan", cursor, "count", scanCount)
		page, _ := reply.([]any)
		if err != nil || len(page) != 2 {
			return false, false
		}
		keys, _ := page[1].([]any)
		for _, key := range keys {
			if name := fmt.Sprint(key); !strings.HasPrefix(name, c.conn.Prefix) && !strings.HasPrefix(name, "dlm") {
				return true, true
			}
		}
		if cursor = fmt.Sprint(page[0]); cursor == "0" {
			break
		}
	}
	return false, true
}
