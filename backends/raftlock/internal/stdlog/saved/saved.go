// Package saved records the settings of the standard logger before capnslog
// replaces them. See package stdlog.
//
// Go initializes the first package, by import path, whose imports are ready.
// capnslog imports log/syslog, which sorts after this package and imports all
// that this one does. So this package comes first. It must import nothing else.
package saved

import (
	"log"
	_ "net" // delays the record, so that it has the changes of more packages
)

// The settings of the standard logger.
var (
	Writer = log.Writer()
	Flags  = log.Flags()
	Prefix = log.Prefix()
)
