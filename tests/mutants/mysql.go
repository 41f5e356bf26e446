package main

var mysqlMutants = []mutant{
	{
		name: "mysql/uncommitted-write-counts",
		file: "backends/mysqllock/guard.go",
		old:  "[]override{autocommit, binaryLog}",
		new:  "[]override{binaryLog}",
		pkg:  "./tests/mysqllock", test: "^TestMariaDB$/^Settings$/^autocommit$",
	},
	{
		name: "mysql/administrator-writes-to-a-demoted-primary",
		file: "backends/mysqllock/guard.go",
		old:  "unusual := []string{isReadOnly, ",
		new:  "unusual := []string{",
		pkg:  "./tests/mysqllock", test: "^TestReplicatedMariaDB$/^Demotion$",
	},
	{
		name: "mysql/killed-commit-counts",
		file: "backends/mysqllock/guard.go",
		old:  " || g.mariaDB && st.write {",
		new:  " {",
		pkg:  "./tests/mysqllock", test: "^TestReplicatedMariaDB$/^SemiSync$",
	},
	{
		name: "mysql/partial-batch-counts",
		file: "backends/mysqllock/store_write.go",
		old:  "done.affected == int64(len(requests))",
		new:  "done.affected > 0",
		pkg:  "./tests/mysqllock", test: "^TestMariaDB$/^RenewalsShareAStatement$",
	},
	{
		name: "mysql/each-renewal-is-a-statement",
		file: "backends/mysqllock/batch.go",
		old:  "if b.callers == 0 {",
		new:  "if true {",
		pkg:  "./tests/mysqllock", test: "^TestMariaDB$/^RenewalsShareAStatement$",
	},
	{
		name: "mysql/application-waits-for-the-kept-connection",
		file: "backends/mysqllock/session_limit.go",
		old:  "r.db.Stats().InUse >= limit",
		new:  "false",
		pkg:  "./tests/mysqllock", test: "^TestMariaDB$/^ApplicationWaitsForTheKeptConnection$",
	},
	{
		name: "mysql/application-takes-every-connection",
		file: "backends/mysqllock/session.go",
		old:  "kept = intact && ",
		new:  "kept = false && intact && ",
		pkg:  "./tests/mysqllock", test: "^TestMariaDB$/^ApplicationUsesUpThePool$",
	},
	{
		name: "mysql/statements-outlast-close",
		file: "backends/mysqllock/backend.go",
		old:  "b.store.batches.Stop()\n\tb.store.batches.Wait()",
		new:  ``,
		pkg:  "./tests/mysqllock",
		test: "^TestMariaDB$/^CloseEndsItsStatements$",
	},
}
