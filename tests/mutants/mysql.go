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
}
