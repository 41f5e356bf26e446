package pglock

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
)

// functionRevision is the revision that extend_v1 states. Unlike [SchemaVersion], it can
// rise without locking out older clients.
const functionRevision = 4

// safeRevision is the first revision that excludes a second holder while the clock runs evenly.
const safeRevision = 2

const (
	outdatedRisk = "the functions are outdated: in table mode, a delayed renewal of an older client can shorten its lease, " +
		"so that the lock gets a second holder"
	clockRisk   = "the functions are outdated: in table mode, corrections of the server's clock can expire locks early or late"
	refreshHint = "as the owner of the tables, " + applyHint + "; locks stay held, and older clients keep working"
)

// revisionState is what a schema of the current version lacks.
type revisionState struct {
	oldFunctions, missingIndexes bool
	unsafeFunctions              bool // they are older than safeRevision
	owned                        bool // by the current role
}

func (o *Options) checkRevision(ctx context.Context, query pgsql.Querier) (revisionState, error) {
	extend := pgsql.Literal(o.name("extend_v1") + "(text[], text[], text[], text[], bigint)")
	row := pgsql.One(query.OnPrimary()(ctx, `SELECT
		(SELECT substring(lower(prosrc) FROM 'revision +constant +int[^0-9]+([0-9]+)') FROM pg_proc WHERE oid = to_regprocedure(`+extend+`)),
		to_regclass(`+pgsql.Literal(o.name("holds_key_expires"))+`) IS NULL, pg_has_role(relowner, 'USAGE')
		FROM pg_class WHERE oid = to_regclass(`+pgsql.Literal(o.name("meta"))+`)`))
	revision := row.Int()
	r := revisionState{missingIndexes: row.Bool(), owned: row.Bool()}
	r.oldFunctions = revision < functionRevision
	r.unsafeFunctions = revision < safeRevision
	return r, row.Err
}

func (o *Options) warnIfOutdated(ctx context.Context, query pgsql.Querier) error {
	r, err := o.checkRevision(ctx, query)
	if err == nil && r.unsafeFunctions {
		slog.WarnContext(ctx, "pglock: "+outdatedRisk, "schema", o.Schema, "prefix", o.Prefix, "fix", refreshHint)
	}
	return err
}

// refreshSchema installs what the role can. Replacing functions locks no table, so it
// succeeds where a backup or a busy table blocks the whole schema.
func (b *backend) refreshSchema(ctx context.Context) error {
	r, err := b.opts.checkRevision(ctx, b.queryText)
	if err != nil || !r.owned {
		return err
	}
	if r.missingIndexes {
		if err = b.applySchema(ctx, b.opts.schema(), refreshLockTimeout); pgsql.State(err) == "" {
			return err
		}
	}
	if r.oldFunctions {
		if err = b.applySchema(ctx, b.opts.render(functionsText()), upgradeLockTimeout); pgsql.State(err) == "" {
			return err
		}
	}
	return nil // Check reports what the server refused
}

// requireRefresh is refreshSchema for an explicit request: it retries, and reports a refusal.
func (b *backend) requireRefresh(ctx context.Context) error {
	r, err := b.opts.checkRevision(ctx, b.queryText)
	if err != nil || !r.oldFunctions && !r.missingIndexes {
		return err
	}
	skipped := "locks work, but the newer indexes were not installed"
	if r.oldFunctions {
		skipped = "the corrected functions were not installed"
	}
	if !r.owned {
		return problem(ProblemPermission, nil, "%s; use the role that owns %s", skipped, b.opts.name("meta"))
	}
	switch err := b.applyWithRetries(ctx, b.opts.schema(), refreshLockTimeout); pgsql.State(err) {
	case "":
		return err
	case stateLockTimeout:
		return fmt.Errorf("%w: pglock: %s: a long transaction such as a backup blocks the tables; try again later", driver.ErrNotApplied, skipped)
	default:
		return fmt.Errorf("%s: %w", skipped, err)
	}
}
