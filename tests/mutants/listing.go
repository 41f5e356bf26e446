package main

// listingMutants are bugs in how standbys are listed, and in what a journal of two stores proves.
var listingMutants = []mutant{
	{
		name: "listing/release-delays-the-takeover",
		file: "takeover_presence.go",
		old:  "\t\tp.cancel()\n",
		new:  "\t\tp.cancel()\n\t\tp.wait()\n",
		pkg:  ".", test: "^TestListingDoesNotDelayTakeover$",
	},
	{
		name: "listing/another-cluster-covers-the-gaps",
		file: "history/internal/sqljournal/gaps.go",
		old:  "len(recorders) > 0 && ",
		new:  "len(recorders) < 0 && ",
		pkg:  "./history", test: "^TestRecorderOfAnotherStoreProvesNothing$",
	},
	{
		name: "listing/any-recorder-is-complete",
		file: "history/recorder.go",
		old:  "page.Complete && r.opts.Complete && ",
		new:  "page.Complete && ",
		pkg:  "./history", test: "^TestRecorderOfAnotherStoreProvesNothing$",
	},
	{
		name: "listing/ended-by-another-cluster-means-free",
		file: "history/recorder.go",
		old:  "wasHeld && len(page.Holds) == 0",
		new:  "wasHeld && len(page.Holds) < 0",
		pkg:  "./history", test: "^TestHoldThatAnotherClusterHasEnded$",
	},
	{
		name: "listing/journal-needs-no-confirmation",
		file: "cmd/dlm/history_vouch.go",
		old:  "page.Complete = own.Complete && !missing",
		new:  "page.Complete = !missing",
		pkg:  "./cmd/dlm", test: "^TestJournalOfAClusterProvesNothingForAnotherStore$",
	},
}
