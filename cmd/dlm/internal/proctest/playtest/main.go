//go:build unix

// Command playtest plays the commands of package proctest. It starts much
// faster than a test binary that links every store's client.
package main

import "github.com/go-dlm/dlm/cmd/dlm/internal/proctest"

func main() { proctest.Init() }
