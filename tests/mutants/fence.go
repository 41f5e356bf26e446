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
		name: "secure/client-releases-a-foreign-lock",
		file: "secure/gate.go",
		old:  "case h.id != c.client:",
		new:  `case h.id == "":`,
		pkg:  "./secure",
		test: "^TestOnlyTheHolder$",
	},
}
