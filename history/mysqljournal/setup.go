package mysqljournal

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/mysqlurl"
)

const pkg = storeerr.Package("mysqljournal")

// The server's errors.
const (
	erTableDenied = 1142
	erNoSuchTable = 1146
)

// setUp checks the format, and creates the tables if it may. Creating them is no transaction,
// so it also completes what another writer has begun.
func (c *config) setUp(ctx context.Context, d *database, create bool) error {
	var complete bool
	err := d.queryRow(ctx, "SELECT count(*) > 0 FROM "+c.table("meta"), &complete)
	switch number := mysqlurl.ErrorNumber(err); {
	case number == erTableDenied: // the server does not say whether the table exists
		return fmt.Errorf("the tables are missing, or the account may not use them; as an administrator, run `dlm schema apply --grant USER`: %w", err)
	case err != nil && number != erNoSuchTable:
		return err
	case !complete && !create:
		return fmt.Errorf("%w: table %s is missing or empty; the first writer creates it, unless create_schema is false",
			history.ErrNoJournal, c.table("meta"))
	case !complete:
		if err := d.write(ctx, c.createStatements()...); err != nil {
			return fmt.Errorf("cannot create the tables %s*; run `dlm schema apply` with an account that may: %w", c.stem, err)
		}
	}
	return c.newJournal(d).Check(ctx)
}

func (c *config) createStatements() (list []string) {
	for _, s := range c.newJournal(nil).SchemaWith("FLOOR(RAND() * 9e18)") {
		list = append(list, s.SQL)
	}
	return list
}

// setup is the journal's dlmurl.Schema.
type setup struct{ *config }

func (s setup) grants(accounts []string) (list []string, err error) {
	for _, account := range accounts {
		for _, name := range sqljournal.Tables {
			grant, err := mysqlurl.Grant(s.table(name), "SELECT, INSERT, UPDATE, DELETE", account)
			if err != nil {
				return nil, pkg.Invalidf("%w", err)
			}
			list = append(list, grant)
		}
	}
	return list, nil
}

func (s setup) SQL(accounts ...string) (string, error) {
	grants, err := s.grants(accounts)
	if err != nil {
		return "", err
	}
	return strings.Join(slices.Concat(s.createStatements(), grants), ";\n\n") + ";\n", nil
}

func (s setup) Apply(ctx context.Context, accounts ...string) error {
	grants, err := s.grants(accounts)
	if err != nil {
		return err
	}
	d := s.newDatabase(history.ReadWrite)
	defer d.Close()
	if err := s.setUp(ctx, d, true); err != nil || len(grants) == 0 {
		return err
	}
	if err := d.write(ctx, grants...); err != nil {
		return fmt.Errorf("the tables exist, but granting permissions failed; check that the account exists, and that yours has GRANT OPTION: %w", err)
	}
	return nil
}

// Through returns a schema that connects as the store does, or nil if the store is in
// another database. dlm schema is given an administrator's URL only for the store.
func (s setup) Through(store dlmurl.Schema) dlmurl.Schema {
	database, ok := store.(mysqlurl.Database)
	if !ok || !s.url.SameDatabase(database.Connector()) {
		return nil
	}
	through := *s.config
	through.url = database.Connector()
	return setup{&through}
}
