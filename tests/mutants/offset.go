package main

// offsetMutants are bugs in token_offset.
var offsetMutants = []mutant{
	{
		name: "offset/token-equal-to-offset-selects-all",
		file: "internal/backend/tokenoffset/offset.go",
		old:  "token > int64(o)",
		new:  "token >= int64(o)",
		pkg:  "./internal/backend/tokenoffset", test: "^TestTokenOfAnotherOffsetChangesNothing$",
	},
	{
		name: "offset/token-reaches-2^53",
		file: "internal/backend/tokenoffset/offset.go",
		old:  "o.Add(stored) > maxToken",
		new:  "o.Add(stored) > maxToken+1",
		pkg:  "./internal/backend/tokenoffset", test: "^TestOverflow$",
	},
}
