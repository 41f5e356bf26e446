package sqljournal

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file has the SQL that SQLite and PostgreSQL share and MySQL lacks.

// bytesOf returns a constant as a byte string.
func (d *Dialect) bytesOf(constant string) string {
	if d.MySQL {
		return "CAST('" + constant + "' AS binary)"
	}
	return "CAST('" + constant + "' AS " + d.Bytes + ")"
}

// isLost returns the condition of the index byLoss. MySQL has no partial index, so a column stores it.
func (d *Dialect) isLost() string {
	if d.MySQL {
		return "lost = 1"
	}
	return lostSQL
}

// upsertOf is sql for an INSERT with ON CONFLICT. No assignment may read a column that an earlier one sets.
func (j *Journal) upsertOf(text string, args ...any) Statement {
	if j.dialect.MySQL {
		text = onDuplicateKey(text)
	}
	return j.sql(text, args...)
}

var (
	tableAlias     = regexp.MustCompile(` AS [gh]\b|\b[gh]\.`)
	conflictClause = regexp.MustCompile(`ON CONFLICT \([^)]*\) DO UPDATE SET`)
	excludedColumn = regexp.MustCompile(`\bexcluded\.(\w+)`)
)

// onDuplicateKey rewrites an upsert whose table has no alias, or g or h.
func onDuplicateKey(text string) string {
	text = tableAlias.ReplaceAllString(text, "")
	text = conflictClause.ReplaceAllString(text, "ON DUPLICATE KEY UPDATE")
	return excludedColumn.ReplaceAllString(text, "VALUES($1)")
}

// assignedLast are the columns that the merges of others read. In MySQL, an assignment sees the
// results of those before it. The merge of state reads owner_suffix too, but always yields the greater state.
var assignedLast = []string{"start_known", "owner_suffix", "state"}

// mergeSQL returns the upsert of a hold.
func (d *Dialect) mergeSQL() string {
	if !d.MySQL {
		return upsertSQL()
	}
	ordered := slices.SortedStableFunc(slices.Values(columns), func(a, b column) int {
		return cmp.Compare(slices.Index(assignedLast, a.name), slices.Index(assignedLast, b.name))
	})
	var merges []string
	for _, c := range ordered {
		if c.merge != identity { // the upsert has no WHERE, so each assignment has the condition
			merges = append(merges, fmt.Sprintf("%[1]s = CASE WHEN excluded.state = %[2]d AND %[3]s THEN h.%[1]s ELSE %[4]s END",
				c.name, stateAmendment, otherClient, c.merged()))
		}
	}
	return onDuplicateKey(insertSQL() + strings.Join(merges, ", "))
}

// mysqlSchema returns statements that each commit, and that can be repeated. The last one adds
// the row of meta, so a journal that has this row is complete.
func (j *Journal) mysqlSchema(number string) (list []Statement) {
	holds := "{holds} (" + holdsDefinition() + ",\n\tlost integer GENERATED ALWAYS AS (" + lostSQL + ") STORED,\n\t" +
		"INDEX {by_time} (" + timeColumns + "), INDEX {by_key} (" + keyColumns + "), INDEX {by_loss} (lost, " + timeColumns + "))"
	for _, table := range []string{holds, writersTable, runsTable, gapsTable, metaTable} {
		// The older row formats do not allow keys of this length.
		list = append(list, j.sql("CREATE TABLE IF NOT EXISTS "+table+" ENGINE = InnoDB ROW_FORMAT = DYNAMIC"))
	}
	return append(list, j.sql(insertMetaSQL(number)+" ON DUPLICATE KEY UPDATE id = id"))
}
