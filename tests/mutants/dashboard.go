package main

// dashboardMutants show a client the history of keys beyond its prefixes.
var dashboardMutants = []mutant{
	{
		name: "dashboard/empty-scope-reads-all-keys",
		file: "internal/dashboard/history_query.go",
		old:  "return journalResult{at: time.Now()}",
		new:  `q.Prefixes = []string{""}`,
		pkg:  "./internal/dashboard", test: "^TestHistoryScope$",
	},
}
