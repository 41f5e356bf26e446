package sqlitelock

import "github.com/go-dlm/dlm/internal/sqlitefile"

// RemoteTypes are the file systems that are refused.
var RemoteTypes = sqlitefile.RemoteTypes
