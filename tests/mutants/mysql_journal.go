package main

// mysqlJournalMutants are bugs in the journal on MySQL.
var mysqlJournalMutants = []mutant{
	{
		name: "mysqljournal/merge-reads-the-new-state",
		file: "history/internal/sqljournal/mysql.go",
		old:  `"start_known", "owner_suffix", "state"}`,
		new:  `}`,
		pkg:  "./tests/history", test: "^TestJournalOnMySQL$/^mariadb$/^merge$",
	},
	{
		name: "mysqljournal/failed-write-stays-open",
		file: "history/mysqljournal/db.go",
		old:  `return driver.ErrBadConn })`,
		new:  `_ = driver.ErrBadConn; return nil })`,
		pkg:  "./tests/history", test: "^TestJournalOnMySQL$/^mariadb$/^atomic_write$",
	},
	{
		name: "mysqljournal/administrator-writes-to-a-replica",
		file: "history/mysqljournal/db.go",
		old:  `if readOnly {`,
		new:  `if false {`,
		pkg:  "./tests/history", test: "^TestJournalOnMySQL$/^mariadb$/^replica$",
	},
}
