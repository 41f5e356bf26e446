package main

// typeScriptMutants are bugs in the TypeScript client.
var typeScriptMutants = []mutant{
	{
		name: "typescript/deadline-counts-from-the-response",
		file: "clients/typescript/src/lease.ts",
		old:  "Math.max(this.validUntil, sent + validForMs)",
		new:  "Math.max(this.validUntil, now + validForMs)",
		pkg:  "clients/typescript/test/hold.test.ts", test: "^a deadline counts from the request",
	},
}
