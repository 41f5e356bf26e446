package main

// restoreMutants let the tokens of driver/cas repeat after a restore from a backup.
var restoreMutants = []mutant{
	{
		name: "cas/old-block-counts-as-young",
		file: "driver/cas/blocks.go",
		old:  "if v.Block.Due != 0 {",
		new:  "if v.Block.Due < 0 {",
		pkg:  "./driver/cas", test: "^TestOldBlockIsNotTakenForNew$",
	},
	{
		name: "cas/record-goes-back-unnoticed",
		file: "driver/cas/blocks.go",
		old:  "v.Block.endBy(v.seen)\n",
		new:  "\n",
		pkg:  "./driver/cas", test: "^TestTokensRiseAfterRestore$/^30s$/^reader$",
	},
	{
		name: "cas/new-client-trusts-the-block",
		file: "driver/cas/blocks.go",
		old:  "s.from.unfamiliar && !s.newBlock",
		new:  "false",
		pkg:  "./driver/cas", test: "^TestTokensRiseAfterRestore$/^30s$/^new$",
	},
	{
		name: "cas/block-outlives-a-revived-lease",
		file: "driver/cas/step.go",
		old:  "s.noteExpiry(e)",
		new:  "",
		pkg:  "./driver/cas", test: "^TestTokensRiseAfterRestore$/^1s$/^new$",
	},
	{
		name: "cas/reservation-is-written-twice",
		file: "driver/cas/write.go",
		old:  "k.spare = reservation{} // it may be",
		new:  "// it may be",
		pkg:  "./driver/cas", test: "^TestReservationIsUsedOnce$",
	},
}
