package main

var mysqlMutants = []mutant{
	{
		name: "mysql/uncommitted-write-counts",
		file: "backends/mysqllock/guard.go",
		old:  "g.failIfAny = failIf(isReadOnly, isManualCommit, ",
		new:  "g.failIfAny = failIf(isReadOnly, ",
		pkg:  "./tests/mysqllock", test: "^TestMariaDB$/^Settings$/^autocommit$",
	},
	{
		name: "mysql/administrator-writes-to-a-demoted-primary",
		file: "backends/mysqllock/guard.go",
		old:  "failIf(isReadOnly, isManualCommit, isChained, g.isStatementLog)",
		new:  "failIf(isManualCommit, isChained, g.isStatementLog)",
		pkg:  "./tests/mysqllock", test: "^TestReplicatedMariaDB$/^Demotion$",
	},
	{
		name: "mysql/killed-commit-counts",
		file: "backends/mysqllock/guard.go",
		old:  "if g.mariaDB && st.write {",
		new:  "if g.mariaDB && st.write && false {",
		pkg:  "./tests/mysqllock", test: "^TestReplicatedMariaDB$/^SemiSync$",
	},
}
