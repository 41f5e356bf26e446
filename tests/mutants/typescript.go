package main

const (
	typeScriptSource = "clients/typescript/src/"
	typeScriptTests  = "clients/typescript/test/"
)

// typeScriptMutants are bugs in the TypeScript client.
var typeScriptMutants = []mutant{
	{
		name: "typescript/suspend-is-missed",
		file: typeScriptSource + "clock.ts",
		old:  "return monotonic() + slept;",
		new:  "return monotonic();",
		pkg:  typeScriptTests + "clock.test.ts", test: "the clock counts a suspend",
	},
	{
		name: "typescript/deadline-counts-from-the-response",
		file: typeScriptSource + "lease.ts",
		old:  "sent + validForMs",
		new:  "now + validForMs",
		pkg:  typeScriptTests + "hold.test.ts", test: "a deadline counts from the request",
	},
	{
		name: "typescript/signal-waits-for-a-timer",
		file: typeScriptSource + "handle.ts",
		old:  "aborted: { get: () => !holding.held() },",
		new:  "",
		pkg:  typeScriptTests + "hold.test.ts", test: "after a blocked event loop, aborted",
	},
	{
		name: "typescript/keys-in-utf16-order",
		file: typeScriptSource + "claim.ts",
		old:  "Buffer.compare(Buffer.from(a), Buffer.from(b))",
		new:  "a < b ? -1 : 1",
		pkg:  typeScriptTests + "multi.test.ts", test: "in the order of their UTF-8 bytes",
	},
	{
		name: "typescript/group-outlives-a-lost-key",
		file: typeScriptSource + "multi.ts",
		old:  "this.grants.every(",
		new:  "this.grants.some(",
		pkg:  typeScriptTests + "multi.test.ts", test: "the loss of one key aborts the signal",
	},
	{
		name: "typescript/close-ends-a-minimum-hold",
		file: typeScriptSource + "once.ts",
		old:  "if (clock.now() >= end) return release(",
		new:  "if (loss || clock.now() >= end) return release(",
		pkg:  typeScriptTests + "once.test.ts", test: "the hold outlasts a close",
	},
	{
		name: "typescript/late-claim-runs-the-tick",
		file: typeScriptSource + "once.ts",
		old:  "if (clock.now() > cutoff) throw late();",
		new:  "",
		pkg:  typeScriptTests + "once.test.ts", test: "a grant that a paused process reads",
	},
}
