package pglock

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
)

// schema checks the schema and the role's permissions, and reports whether locks
// can use it.
func (c *check) schema(ctx context.Context, role string, advisory bool) bool {
	version, err := c.opts.checkVersion(ctx, c.query)
	switch {
	case err == nil:
		c.revision(ctx, advisory)
		return c.permissions(ctx, role, advisory)
	case problemOf(err) == ProblemPermission:
		c.permissions(ctx, role, advisory)
	case problemOf(err) == ProblemNameCollision:
		c.critical(checkSchema, detailOf(err), collisionHint)
	case version > SchemaVersion:
		c.critical(checkSchema, detailOf(err), "upgrade dlm")
	case problemOf(err) == ProblemNoSchema, problemOf(err) == ProblemSchemaVersion:
		c.critical(checkSchema, detailOf(err), applyHint)
	default:
		c.failed(err)
	}
	return false
}

// revision adds the finding for a schema of the current version.
func (c *check) revision(ctx context.Context, advisory bool) {
	r, err := c.opts.checkRevision(ctx, c.query)
	summary := fmt.Sprintf("the tables in %s have version %d", pgsql.Quote(c.opts.Schema), SchemaVersion)
	switch {
	case err != nil:
		c.failed(err)
	case r.unsafeFunctions && advisory:
		c.Addf(checkSchema, driver.SeverityWarning, refreshHint, "%s, but %s; advisory mode is not affected", summary, outdatedRisk)
	case r.unsafeFunctions:
		c.critical(checkSchema, summary+", but "+outdatedRisk, refreshHint)
	case r.oldFunctions && !advisory:
		c.Addf(checkSchema, driver.SeverityWarning, refreshHint, "%s, but %s", summary, clockRisk)
	case r.missingIndexes:
		c.ok(checkSchema, "%s; their owner can add faster indexes with `dlm schema apply`", summary)
	default:
		c.ok(checkSchema, "%s", summary)
	}
}

// permissions reports whether the role has all privileges. If not, the fix of its
// finding consists of GRANT statements.
func (c *check) permissions(ctx context.Context, role string, advisory bool) bool {
	needed := tablePrivileges
	if advisory {
		needed = advisoryPrivileges
	}
	denied, err := c.opts.deniedFunctions(ctx, c.query, advisory)
	if err == nil {
		err = c.opts.checkPrivileges(ctx, c.query, needed)
	}
	if err == nil && len(denied) > 0 {
		err = problem(ProblemPermission, nil, "the role lacks EXECUTE on %s", strings.Join(denied, ", "))
	}
	switch {
	case err == nil:
		c.ok(checkPermissions, "the role has all permissions that locks need")
	case problemOf(err) == ProblemPermission:
		c.critical(checkPermissions, detailOf(err), strings.Join(c.opts.grants(role, needed, denied), " "))
	case problemOf(err) == ProblemNoSchema:
		c.critical(checkSchema, reason(err), "run the SQL from `dlm schema print` or pglock.SchemaSQL")
	default:
		c.failed(err)
	}
	return err == nil
}

// detailOf describes an error without its hint, which a finding has as its fix.
func detailOf(err error) string {
	e, ok := errors.AsType[*ServerError](err)
	if !ok || e.Detail == "" || e.Detail == grantHint {
		return reason(err)
	}
	detail := e.Detail
	for _, hint := range []string{applyHint, collisionHint, grantHint} {
		detail = strings.TrimSuffix(detail, "; "+hint)
	}
	return detail
}
