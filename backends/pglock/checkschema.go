package pglock

import (
	"context"
	"errors"
	"strings"

	"github.com/go-dlm/dlm/driver"
)

// rows is an [asker] with the timeout of a check.
func (c *check) rows(ctx context.Context, text string) ([]row, error) {
	rows, _, err := c.ask(ctx, text)
	return rows, err
}

// schema checks the schema and the role's permissions, and reports whether locks
// can use it.
func (c *check) schema(ctx context.Context, role string) bool {
	version, err := c.opts.found(ctx, c.rows)
	if err == nil {
		err = c.opts.fits(version)
	}
	switch {
	case err == nil:
		c.ok(checkSchema, "the tables in %s have version %d", quote(c.opts.Schema), SchemaVersion)
		return c.permissions(ctx, role)
	case is(err, ProblemPermission):
		c.permissions(ctx, role)
	case is(err, ProblemNameCollision):
		c.add(checkSchema, driver.SeverityCritical, detailOf(err), collisionHint)
	case version > SchemaVersion:
		c.add(checkSchema, driver.SeverityCritical, detailOf(err), "upgrade dlm")
	case is(err, ProblemNoSchema), is(err, ProblemSchemaVersion):
		c.add(checkSchema, driver.SeverityCritical, detailOf(err), applyHint)
	default:
		c.failed(err)
	}
	return false
}

// permissions reports whether the role has all privileges. If not, the fix of its
// finding consists of GRANT statements.
func (c *check) permissions(ctx context.Context, role string) bool {
	needed := tablePrivileges
	if c.advisory != nil {
		needed = advisoryPrivileges
	}
	denied, err := c.opts.deniedFunctions(ctx, c.rows, c.advisory != nil)
	if err == nil {
		err = c.opts.checkPrivileges(ctx, c.rows, needed)
	}
	if err == nil && len(denied) > 0 {
		err = problem(ProblemPermission, nil, "the role lacks EXECUTE on %s", strings.Join(denied, ", "))
	}
	switch {
	case err == nil:
		c.ok(checkRights, "the role has all permissions that locks need")
	case is(err, ProblemPermission):
		c.add(checkRights, driver.SeverityCritical, detailOf(err), strings.Join(c.opts.grants(role, needed, denied), " "))
	case is(err, ProblemNoSchema):
		c.add(checkSchema, driver.SeverityCritical, reason(err), "run the SQL from `dlm schema print` or pglock.SchemaSQL")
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
