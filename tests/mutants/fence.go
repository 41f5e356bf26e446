package main

// fenceMutants are bugs in the token checks and in admission control.
var fenceMutants = []mutant{
	{
		name: "fence/mysql-accepts-the-previous-token",
		file: "fence/sql.go",
		old:  "if highest > token {",
		new:  "if highest > token+1 {",
		pkg:  "./fence",
		test: "^TestCheckWith$",
	},
	{
		name: "fence/memory-forgets-the-highest-token",
		file: "fence/memory.go",
		old:  "r.highest = token",
		new:  "r.highest = min(token, 1)",
		pkg:  "./fence",
		test: "^TestMemorySequences$",
	},
	{
		name: "fence/postgres-ends-a-holder-with-the-same-token",
		file: "fence/sql_postgres.go",
		old:  "keys.low, token, grace",
		new:  "keys.low, token+1, grace",
		pkg:  "./tests/fence",
		test: "^TestPausedTransactionPostgreSQL$/^same_token$",
	},
	{
		name: "fence/memory-cancels-a-holder-with-the-same-token",
		file: "fence/memory.go",
		old:  "r.cancel != nil && r.highest < token",
		new:  "r.cancel != nil && r.highest <= token",
		pkg:  "./fence",
		test: "^TestMemoryCancelsOnlyStaleFunctions$",
	},
	{
		name: "fence/waits-for-ever",
		file: "fence/wait.go",
		old:  "if maxWait < 0 {",
		new:  "if maxWait <= 0 {",
		pkg:  "./fence",
		test: "^TestWaitIsBounded$",
	},
	{
		name: "fence/setup-hides-an-existing-table",
		file: "backends/pglock/url_fence.go",
		old:  "AND other IS NOT NULL",
		new:  "AND false",
		pkg:  "./tests/cmd",
		test: "^TestSetupPostgres$/^existing_table$",
	},
	{
		name: "secure/client-releases-a-foreign-lock",
		file: "secure/gate.go",
		old:  "case h.id != c.client:",
		new:  `case h.id == "":`,
		pkg:  "./secure",
		test: "^TestOnlyTheHolder$",
	},
}
