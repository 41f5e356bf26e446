package main

// shortcutMutants are bugs in the rules that save a system call or a request.
var shortcutMutants = []mutant{
	{
		name: "shortcuts/cached-reading-misses-suspend",
		file: "internal/suspend/cache.go",
		old:  " && (now.wall-c.before.wall).Abs() < freshness",
		new:  "",
		pkg:  "./internal/suspend", test: "^TestCacheNoticesSuspend$",
	},
}
