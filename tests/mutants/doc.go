// Command mutants checks that the tests catch planted bugs. Run it from the root
// of the repository:
//
//	go run ./tests/mutants [-run REGEXP] [-v]
//
// A mutant replaces one piece of text in one file, and names a test that must
// then fail. The file is replaced with the go command's -overlay flag, so the
// working tree does not change. The flag is passed in GOFLAGS, and so also
// applies to programs that the test builds. Embedded scripts can be mutated too.
//
// Mutants that change only the body of a Go function share one build, in which an
// environment variable switches them on. Any other needs its own build, which
// takes seconds.
//
// A mutant of the Python or TypeScript client names a file of its unit tests instead
// of a package. It is planted in a temporary copy of that client.
//
// The command fails if a mutant survives, if its text does not occur exactly
// once, if it does not compile, or if its test does not run. It also runs each test
// without a mutant, and fails unless the test then passes.
//
// Each area of the product has a file with a table of mutants. A new safety rule
// gets a row there.
package main
