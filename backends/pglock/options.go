package pglock

import (
	"crypto/sha256"
	"database/sql"
	"encoding/hex"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
)

// Options configures a backend. Nil means the defaults, and so does the zero
// value of each field.
type Options struct {
	// Schema contains the tables and functions. Clients exclude each other only if
	// they use the same one. Up to 63 bytes of UTF-8. Defaults to "dlm".
	Schema string
	// Prefix is prepended to the names of all tables, indexes and functions, for use
	// in a shared schema. Up to 32 bytes of UTF-8. Defaults to none.
	Prefix string
	// LivenessWindow bounds how long a dead waiter can delay those behind it. It
	// must be between 100ms and 1h. Defaults to 20s.
	LivenessWindow time.Duration
	// KeepTokens is the minimum time that a released key's row is kept. After that,
	// a shared high-water mark keeps its tokens rising. It must be between 1m and
	// 366 days. By default the row is deleted after about a minute.
	KeepTokens time.Duration
	// PollInterval is how often a manager's first waiter for a key polls when there
	// are no notifications: behind a transaction pooler, with database/sql, or while
	// the listening connection is down. Later waiters poll less often. It must be
	// between 10ms and 1m. Defaults to 500ms.
	PollInterval time.Duration
	// RenewalDB is a second handle for the same database, which [NewDB] uses only for
	// renewals. The caller closes it. Without it, the backend copies the configuration of
	// a pgx/stdlib connection, but not the driver's hooks. With other drivers, locks can then
	// expire while the application occupies all connections that SetMaxOpenConns allows.
	// [New] ignores it and opens its own renewal connection.
	RenewalDB *sql.DB
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
}

const (
	defaultSchema         = "dlm"
	maxNameLen            = 63
	maxPrefixLen          = 32
	defaultLivenessWindow = 20 * time.Second
	defaultKeepTokens     = 40 * time.Second // rows stay for up to twice as long
	defaultPollInterval   = 500 * time.Millisecond
)

// withDefaults checks the options and fills in the defaults.
func (o *Options) withDefaults() (Options, error) {
	var opts Options
	if o != nil {
		opts = *o
	}
	if opts.Schema == "" {
		opts.Schema = defaultSchema
	}
	for _, f := range []struct {
		name, value string
		most        int
	}{
		{"Schema", opts.Schema, maxNameLen},
		{"Prefix", opts.Prefix, maxPrefixLen},
	} {
		switch {
		case len(f.value) > f.most:
			return opts, pkg.Invalidf("Options.%s has %d bytes, must have at most %d", f.name, len(f.value), f.most)
		case !utf8.ValidString(f.value) || strings.ContainsRune(f.value, 0):
			return opts, pkg.Invalidf("Options.%s is %q, must be UTF-8 without zero bytes", f.name, f.value)
		case strings.Contains(f.value, "$$"): // it stands in functions, which that ends
			return opts, pkg.Invalidf("Options.%s is %q, must not contain $$", f.name, f.value)
		}
	}
	for _, f := range []struct {
		name                string
		value               *time.Duration
		preset, least, most time.Duration
	}{
		{"LivenessWindow", &opts.LivenessWindow, defaultLivenessWindow, 100 * time.Millisecond, time.Hour},
		{"KeepTokens", &opts.KeepTokens, defaultKeepTokens, time.Minute, 366 * 24 * time.Hour},
		{"PollInterval", &opts.PollInterval, defaultPollInterval, 10 * time.Millisecond, time.Minute},
	} {
		if *f.value == 0 {
			*f.value = f.preset
		} else if *f.value < f.least || *f.value > f.most {
			return opts, pkg.Invalidf("Options.%s is %v, must be between %v and %v", f.name, *f.value, f.least, f.most)
		}
	}
	return opts, nil
}

// name is the full name of a table or function.
func (o *Options) name(of string) string {
	return pgsql.Quote(o.Schema) + "." + pgsql.Quote(o.Prefix+of)
}

// ticketLife is how long a ticket, or a grant that was handed over, lasts
// unless its waiter is heard of again.
func (o *Options) ticketLife() time.Duration { return o.LivenessWindow / 4 * 3 }

// channel is the name on which a manager listens: an identifier of fixed length,
// as those of PostgreSQL are cut at 63 bytes.
func (o *Options) channel(manager string) string {
	if manager == "" {
		return ""
	}
	sum := sha256.Sum256([]byte(o.Schema + "\x00" + o.Prefix + "\x00" + manager))
	return "dlm_" + hex.EncodeToString(sum[:20])
}
