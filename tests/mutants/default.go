package main

// defaultFileMutants are bugs in the detection of a user's other default files.
var defaultFileMutants = []mutant{
	{
		name: "default-file/not-announced",
		file: "internal/sqlitefile/default.go",
		old:  "if os.MkdirAll(dir, 0o700) == nil {",
		new:  "if os.MkdirAll(dir, 0o700) != nil {",
		pkg:  "./internal/sqlitefile", test: "^TestDefaultFilesFindEachOther$",
	},
}
