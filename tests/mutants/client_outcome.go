package main

const (
	outcomeTestsPython     = "clients/python/tests/test_outcome.py"
	outcomeTestsTypeScript = typeScriptTests + "outcome.test.ts"
)

// clientOutcomeMutants are bugs in how the clients report whether a function ran, and that a call keeps failing.
var clientOutcomeMutants = []mutant{
	{
		name: "python/outcome-of-the-nested-block",
		file: pythonSource + "_outcome.py",
		old:  "vars(error)[_MARK] = outcome.value",
		new:  "vars(error).setdefault(_MARK, outcome.value)",
		pkg:  outcomeTestsPython, test: "test_outermost_block_decides",
	},
	{
		name: "python/outcome-misses-a-loss-at-the-release",
		file: pythonSource + "_base.py",
		old:  "self._lost_at_release |= loss is not None",
		new:  "pass",
		pkg:  outcomeTestsPython, test: "test_loss_that_only_the_release_finds",
	},
	{
		name: "python/outcome-skips-the-members-of-a-group",
		file: pythonSource + "_outcome.py",
		old:  "record(member, outcome)",
		new:  "pass",
		pkg:  outcomeTestsPython, test: "test_members_of_a_group",
	},
	{
		name: "python/outcome-of-an-unrelated-exception-is-not-run",
		file: pythonSource + "_outcome.py",
		old:  "    return Outcome.RAN\n",
		new:  "    return Outcome.NOT_RUN\n",
		pkg:  outcomeTestsPython, test: "test_unrelated_exception",
	},
	{
		name: "python/outage-is-silent",
		file: pythonSource + "_nodes.py",
		old:  "+ pause >= warn_at",
		new:  ">= math.inf",
		pkg:  outcomeTestsPython, test: "test_each_call_warns",
	},
	{
		name: "typescript/outcome-of-the-nested-call",
		file: typeScriptSource + "outcome.ts",
		old:  `(outcome !== "not run" || !outcomes.has(error))`,
		new:  "!outcomes.has(error)",
		pkg:  outcomeTestsTypeScript, test: "also with the error of a nested call",
	},
	{
		name: "typescript/outcome-of-a-shared-error-hides-a-run",
		file: typeScriptSource + "outcome.ts",
		old:  ` && (outcome !== "not run" || !outcomes.has(error))`,
		new:  "",
		pkg:  outcomeTestsTypeScript, test: "never reads as not run",
	},
	{
		name: "typescript/outcome-ignores-a-loss",
		file: typeScriptSource + "client.ts",
		old:  `progress.outcome = "ran unprotected"`,
		new:  `progress.outcome = "ran"`,
		pkg:  outcomeTestsTypeScript, test: "ran unprotected after a loss",
	},
	{
		name: "typescript/outcome-of-a-refused-release-is-a-failure",
		file: typeScriptSource + "client.ts",
		old:  "releaseAfterWork(holding)",
		new:  "holding.release()",
		pkg:  outcomeTestsTypeScript, test: "a failed release does not make",
	},
	{
		name: "typescript/outage-is-silent",
		file: typeScriptSource + "acquisition.ts",
		old:  "this.onOutage(failure.error);",
		new:  ";",
		pkg:  outcomeTestsTypeScript, test: "warns after 3 s",
	},
	{
		name: "remotelock/pause-is-silent",
		file: "backends/remotelock/acquire.go",
		old:  "b.pause.observe(err)",
		new:  "b.pause.observe(nil)",
		pkg:  "./backends/remotelock", test: "^TestPauseIsLogged$",
	},
}
