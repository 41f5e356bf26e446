package main

// dashboardMutants show a client keys beyond its prefixes, or a state that the store does not have.
var dashboardMutants = []mutant{
	{
		name: "dashboard/empty-scope-reads-all-keys",
		file: "internal/dashboard/history_query.go",
		old:  "return journalResult{at: time.Now()}",
		new:  `q.Prefixes = []string{""}`,
		pkg:  "./internal/dashboard", test: "^TestHistoryScope$",
	},
	{
		name: "dashboard/unlisted-shards-look-unowned",
		file: "internal/dashboard/sharing.go",
		old:  "i >= 0 && l.readings[i].value.covers(prefix)",
		new:  "i >= 0",
		pkg:  "./internal/dashboard", test: "^TestShardsBeyondTheSampleAreNotUnowned$",
	},
}
