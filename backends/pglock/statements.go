package pglock

import (
	"strings"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
)

// statements are the calls of the functions in sql/table. The last parameter of each is the
// bound on the server's clock, and its last column is the server's time; see clock.go.
type statements struct {
	acquire, acquireMany, acquireAll, resize, release, releaseMany, extend, downgrade, force, list, sweep string
}

// Statuses that the functions return.
const (
	statusGone = iota
	statusOK
	statusHeld
	statusOtherLimit
	statusOtherMode
	statusDeadlock
	statusLate
)

func (o *Options) statements() statements {
	const (
		keyOwner = `decode($1, 'hex'), decode($2, 'hex')`
		outcome  = `status, number, encode(holder, 'hex'), remaining`
	)
	call := func(columns, function string, args ...string) string {
		return "SELECT " + columns + ", " + serverTimeSQL + " FROM " + o.name(function) + "(" + strings.Join(args, ", ") + ") result"
	}
	write := func(columns, function string, args ...string) string {
		return call(columns, function, args...) + " WHERE " + writeSettingsSQL
	}
	// A key's row must outlive its tickets.
	retention := func(boundParameter int) string {
		return pgsql.Micros(max(o.KeepTokens, 2*o.LivenessWindow)) + settingBound(boundParameter)
	}
	acquireArgs := func(boundParameter int) string {
		return keyOwner + `, $3, $4, $6, $7, $8, ` + retention(boundParameter) + `, decode(nullif($5, ''), 'hex')`
	}
	return statements{
		acquire:     write(`place, ticket, `+outcome, "acquire_v2", acquireArgs(10)) + unlessExpired(9),
		resize:      write(`place, ticket, `+outcome, "resize_v1", acquireArgs(11), `$9`) + unlessExpired(10),
		acquireMany: write(`place, token`, "acquire_many_v2", `$1, $2, $3, $4, $5`, retention(7)) + unlessExpired(6),
		acquireAll:  write(`place, `+outcome, "acquire_all_v1", `$1, $2, $3, $5, split_part($4, ',', 1)`, retention(7)) + unlessExpired(6),
		release:     write(`result`, "release_v1", keyOwner, `$3`, retention(4)),
		releaseMany: write(`result`, "release_many_v1", `$1, $2, $3`, retention(4)),
		downgrade:   write(`result`, "downgrade_v1", keyOwner, `$3`, retention(4)),
		// The inner call has no tokens, so it only locks the rows. Bodies before revision 2 read
		// the time before they wait for rows, and could then shorten a later renewal.
		extend: write(`array_to_string(result, ',')`, "extend_v1",
			`string_to_array($1, ','), string_to_array($2, ','), string_to_array($3, ','), string_to_array($4, ',')`,
			retention(5)+` + 0 * cardinality(`+o.name("extend_v1")+`(string_to_array($1, ','), '{}', '{}', '{}', 0))`),
		force: write(`encode(owner, 'hex'), token, mode, ttl, held, remaining`, "force_v1", `decode($1, 'hex'), $2`, retention(3)),
		list: pgsql.PrimaryHint + call(`encode(key, 'hex'), what, permits, encode(owner, 'hex'), number, mode, ttl, age, remaining`,
			"list_v1", pgsql.RangeSQL+`::bigint`+settingBound(5)),
		// The statement's snapshot predates the deletion, so it finds the oldest row before it.
		sweep: call(pgsql.ClockSQL+`, (SELECT min(stays) FROM `+o.name("keys")+`)`, "sweep_v1", `$1::int`+settingBound(2)),
	}
}

// acquireArgs returns $1 to $5 of the statements that acquire.
func (b *backend) acquireArgs(c acquireCall) []string {
	return []string{pgsql.Hex(c.Key), pgsql.Hex(c.Owner), pgsql.Micros(c.TTL), b.opts.channel(c.Manager), pgsql.Hex(c.Party)}
}

// leaseArgs returns $1 to $3 of the statements that change a grant.
func leaseArgs(l driver.Lease) []string {
	return []string{pgsql.Hex(l.Key), pgsql.Hex(l.Owner), pgsql.Int(l.Token)}
}
