// Package history records who held each lock, and how each hold ended.
//
// A [Recorder] writes holds to a journal in the background, and never delays or fails a
// lock. Set it as a manager's observer. What it could not record shows as a [Gap]. A program
// links only the journals that it imports:
//
//	import _ "github.com/go-dlm/dlm/history/sqlitejournal" // a file on one host
//	import _ "github.com/go-dlm/dlm/history/pgjournal"     // PostgreSQL, for many hosts
//	import _ "github.com/go-dlm/dlm/history/mysqljournal"  // MySQL or MariaDB, likewise
//
// Any number of recorders can report the same hold to one journal. A journal serves one store.
package history
