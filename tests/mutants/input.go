package main

// inputMutants are bugs in the checks that keep hosts from using different locks by accident.
var inputMutants = []mutant{
	{
		name: "input/renewed-lock-falls-back",
		file: "cmd/dlm/acquire.go",
		old:  "a.refuseFallback(); err != nil",
		new:  "a.refuseFallback(); err != nil && false",
		pkg:  "./cmd/dlm", test: "^TestRenewedLockRefusesAFallback$",
	},
	{
		name: "input/default-store-is-silent",
		file: "cmd/dlm/fallback.go",
		old:  "if errors.Is(err, fs.ErrExist) {",
		new:  "if err == nil || errors.Is(err, fs.ErrExist) {",
		pkg:  "./cmd/dlm", test: "^TestCrossHostFlagsWarnOfDefaultStore$",
	},
	{
		name: "input/key-with-debris",
		file: "cmd/dlm/names.go",
		old:  "if err := setting.CheckName(key); err != nil {",
		new:  "if err := setting.CheckName(strings.TrimSpace(key)); err != nil {",
		pkg:  "./cmd/dlm", test: "^TestKeyWithDebrisIsRefused$",
	},
	{
		name: "input/octal-flags",
		file: "cmd/dlm/cli.go",
		old:  "\tnormalizeFlags(root)\n",
		new:  "",
		pkg:  "./cmd/dlm", test: "^TestEveryIntegerFlagIsDecimal$",
	},
	{
		name: "input/flush-not-reported",
		file: "backends/redislock/internal/check/flush.go",
		old:  "case one > 0:",
		new:  "case one > 1:",
		pkg:  "./tests/redislock", test: "^TestCheckAdvisesSeparateDatabase$",
	},
}
