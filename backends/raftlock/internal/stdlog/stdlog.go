// Package stdlog undoes a side effect of importing raft-wal v0.4.2. That imports
// capnslog, whose init function redirects the standard logger, and with it the
// default logger of log/slog.
package stdlog

import (
	"log"
	"reflect"

	"github.com/coreos/pkg/capnslog"

	"github.com/go-dlm/dlm/backends/raftlock/internal/stdlog/saved"
)

func init() {
	writer := reflect.TypeOf(log.Writer())
	if writer == nil || writer.PkgPath() != reflect.TypeFor[capnslog.PackageLogger]().PkgPath() {
		return // the program has set its own since
	}
	log.SetOutput(saved.Writer)
	log.SetFlags(saved.Flags)
	log.SetPrefix(saved.Prefix)
}
