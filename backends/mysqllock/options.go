package mysqllock

import (
	"cmp"
	"time"

	"github.com/go-dlm/dlm/internal/mysqlurl"
)

// Options configures a backend. Nil means the defaults, and so does the zero value of
// each field. Clients exclude each other only if they use the same Table and Prefix.
type Options struct {
	// Table is NAME or DATABASE.NAME. Each part has up to 64 ASCII letters, digits and
	// characters of "_-$". Defaults to "dlm_locks". The default database is that of the DSN,
	// or else the one that is selected at the first call. USE does not change it.
	Table string
	// Prefix separates sets of locks within the table. Up to 128 bytes of UTF-8. Defaults
	// to none.
	Prefix string
	// LivenessWindow bounds how long a dead waiter delays those behind it. It is between
	// 10ms and 1h, and defaults to 10s.
	LivenessWindow time.Duration
	// PollInterval is how often the first waiter of a key reads its row. Later waiters read
	// less often. Right after a hand-over, the interval shrinks to as little as 5ms. It is
	// between 1ms and 1m, and defaults to 50ms.
	PollInterval time.Duration
	// ClockSkew is how far a replica's clock can be ahead of the primary's when it takes
	// over. A crashed holder's lock can last this much longer. At most 1h. Defaults to none.
	ClockSkew time.Duration
	// IgnoreServerClock times leases only by the clients' monotonic clocks, so that no step
	// of the server's clock can end one early. A process then sees a lease expire only after
	// it has known it for a whole TTL; one that tries once never does.
	IgnoreServerClock bool
	// AllowMultiPrimary permits locks on Galera and on a multi-primary replication group,
	// although those can grant a lock twice.
	AllowMultiPrimary bool
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
}

// withDefaults checks the names. Package cas checks the durations.
func (o *Options) withDefaults() (opts Options, err error) {
	if o != nil {
		opts = *o
	}
	opts.Table = cmp.Or(opts.Table, mysqlurl.DefaultTable)
	switch {
	case !mysqlurl.ValidTable(opts.Table):
		err = pkg.Invalidf("Options.Table is %q, must be %s", opts.Table, mysqlurl.TableRule)
	case !mysqlurl.ValidPrefix(opts.Prefix):
		err = pkg.Invalidf("Options.Prefix is %q, must be up to %d bytes of UTF-8", opts.Prefix, mysqlurl.MaxPrefixLen)
	}
	return opts, err
}

// quotedTable is for statements that an administrator runs.
func (o *Options) quotedTable() string { return mysqlurl.QuoteTable(o.Table) }
