// Command dlm takes distributed locks from the shell and from cron: it runs a
// command under a lock, shows who holds and who waits, and takes a lock away
// from a holder that is gone.
package main

import (
	"context"
	"log"
	"os"

	"github.com/go-dlm/dlm/internal/verify"
)

func main() {
	verify.ServeIfClient(verify.OpenURL)
	// The backends and net/http warn through the standard logger. Make that look like dlm's own messages.
	log.SetFlags(0)
	log.SetPrefix("dlm: ")
	os.Exit(NewMain().Run(context.Background(), os.Args[1:]))
}
