package main

// mysqlSessionMutants let the state of an application's MySQL session decide which locks it sees.
var mysqlSessionMutants = []mutant{
	{
		name: "mysql/table-follows-use",
		file: "backends/mysqllock/guard.go",
		old:  "lockTable, g.table.String())",
		new:  "lockTable, g.table.name)",
		pkg:  "./tests/mysqllock", test: "^TestMariaDB$/^Database$/^plain$",
	},
	{
		name: "mysql/session-clock-trusted",
		file: "backends/mysqllock/clock.go",
		old:  `UTC_TIMESTAMP(6)) + " + sessionLag +`,
		new:  `UTC_TIMESTAMP(6))" +`,
		pkg:  "./tests/mysqllock", test: "^TestMariaDB$/^SessionStates$/timestamp",
	},
	{
		name: "mysql/temporary-table-counts",
		file: "backends/mysqllock/guard.go",
		old:  "g.mayBeHidden = hasTemporaryTables",
		new:  "",
		pkg:  "./tests/mysqllock", test: "^TestMariaDB$/^UnusableSessions$/^temporary_table$",
	},
}
