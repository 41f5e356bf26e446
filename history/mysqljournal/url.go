// Package mysqljournal keeps the history of locks in MySQL 8 or MariaDB 10.6 and later, for
// writers on many hosts. Import it for its URL schemes:
//
//	import _ "github.com/go-dlm/dlm/history/mysqljournal"
//
//	recorder, err := history.Open("mysql://app@db.internal/app?password_file=/run/secrets/db", nil)
//
// It takes the URLs of the MySQL store, and max_age, max_size and rate. The first writer
// creates the tables, unless create_schema is false. Their names start with dlm_locks_history_
// by default. Each table and prefix of the store has a journal of its own.
package mysqljournal

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/mysqlurl"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() { history.Register(parseURL, "mysql", "mariadb") }

// config is a parsed URL.
type config struct {
	url       *mysqlurl.URL
	stem      string // the tables' names up to their last word, with the database if the URL's table has one
	create    bool
	retention sqljournal.Retention
}

func parseURL(text string, env dlmurl.Env) (*history.Location, error) {
	c := &config{}
	loc := &history.Location{Name: "mysql", Open: c.open}
	url, err := mysqlurl.Parse(text, env, func(u *storeurl.URL) {
		c.create = !u.Params.Has("create_schema") || u.Bool("create_schema")
		c.retention, loc.Rate = sqljournal.TakeParams(u)
		for _, name := range mysqlurl.StoreParams { // so that a store's URL works unchanged
			u.Take(name)
		}
	})
	if err != nil {
		return nil, err
	}
	c.url, c.stem = url, stemOf(cmp.Or(url.Table, mysqlurl.DefaultTable), url.Prefix)
	loc.Addrs, loc.Schema = []string{url.Config.Addr}, setup{c}
	return loc, nil
}

// A name has at most 64 characters, and the longest is that of the constraint NAME_history_meta_chk_1.
const (
	maxName   = 64 - len("_history_meta_chk_1")
	hashBytes = 8
)

// stemOf derives the tables' names from those of the locks, because a record does not name its
// store. A hash stands for what does not fit into a name.
func stemOf(table, prefix string) string {
	start := strings.IndexByte(table, '.') + 1
	database, name := table[:start], table[start:]
	if prefix != "" || len(name) > maxName {
		hash := sha256.Sum256([]byte(name + "/" + prefix))
		name = fmt.Sprintf("%.*s_%x", maxName-1-2*hashBytes, name, hash[:hashBytes])
	}
	return database + name + "_history_"
}

func (c *config) table(name string) string { return mysqlurl.QuoteTable(c.stem + name) }

func (c *config) open(ctx context.Context, access history.Access) (history.Journal, error) {
	d := c.newDatabase(access)
	if err := c.setUp(ctx, d, access == history.ReadWrite && c.create); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return c.newJournal(d), nil
}

func (c *config) newJournal(db sqljournal.DB) *sqljournal.Journal {
	return sqljournal.New(db, &sqljournal.Dialect{
		Table: c.table, Index: func(name string) string { return name }, MySQL: true,
		Bytes: "varbinary(1024)", Max: "greatest", Min: "least", Contains: "instr(%s, %s) > 0", UseIndex: " FORCE INDEX (%s)",
	}, c.retention)
}
