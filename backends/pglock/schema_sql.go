package pglock

import (
	"embed"
	"regexp"
	"strings"
	"sync"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
)

//go:embed sql
var sqlFiles embed.FS

// The parts of the schema, for the default options.
var (
	tablesText    = sqlText("schema", "table/tables", "advisory/tables")
	functionsText = sqlText(
		"table/keys", "table/queue", "table/deadlock", "table/acquire", "table/acquire_all",
		"table/release", "table/batch", "table/extend", "table/inspect",
		"advisory/session", "advisory/queue", "advisory/acquire", "advisory/release", "advisory/inspect")
	versionText = sqlText("version")
)

// script is SQL with the positions of schemaNames in it.
type script struct {
	text  string
	names [][]int
}

func sqlText(files ...string) func() script {
	return sync.OnceValue(func() script {
		text := boundTimeMacro.ReplaceAllString(readSQL(files), boundTimeSQL)
		return script{text, schemaNames.FindAllStringIndex(text, -1)}
	})
}

func readSQL(files []string) string {
	var text strings.Builder
	for _, name := range files {
		data, err := sqlFiles.ReadFile("sql/" + name + ".sql")
		if err != nil {
			panic(err)
		}
		text.Write(append(data, '\n'))
	}
	return text.String()
}

// schemaNames matches what depends on the options.
var schemaNames = regexp.MustCompile(`'dlm\.[a-z_0-9]+'|\bdlm\.([a-z_0-9]+)|'dlm'|SCHEMA dlm\b|INDEX IF NOT EXISTS ([a-z_]+)`)

// SchemaSQL returns the statements that create or upgrade the tables and functions,
// for a migration tool. They are idempotent; run them in one transaction. Of the
// options, only Schema and Prefix are used; nil means the defaults.
//
// If locks are in use, set lock_timeout to about one second and retry on failure.
// Otherwise the migration waits for long readers such as a backup, and all locks wait
// behind it.
func SchemaSQL(opts *Options) (string, error) {
	o, err := opts.withDefaults()
	if err != nil {
		return "", err
	}
	return o.schema(), nil
}

func (o *Options) schema() string {
	return o.render(tablesText()) + o.render(functionsText()) + o.render(versionText())
}

func (o *Options) render(s script) string {
	var text strings.Builder
	end := 0
	for _, match := range s.names {
		text.WriteString(s.text[end:match[0]])
		end = match[1]
		text.WriteString(o.rename(s.text[match[0]:end]))
	}
	return text.String() + s.text[end:]
}

// rename applies Schema and Prefix to a match of schemaNames.
func (o *Options) rename(s string) string {
	switch {
	case s == "'dlm'":
		return pgsql.Literal(pgsql.Quote(o.Schema))
	case strings.HasPrefix(s, "'"):
		return pgsql.Literal(o.name(strings.Trim(strings.TrimPrefix(s, "'dlm."), "'")))
	case strings.HasPrefix(s, "SCHEMA"):
		return "SCHEMA " + pgsql.Quote(o.Schema)
	case strings.HasPrefix(s, "INDEX"):
		return "INDEX IF NOT EXISTS " + pgsql.Quote(o.Prefix+s[strings.LastIndexByte(s, ' ')+1:])
	}
	return o.name(strings.TrimPrefix(s, "dlm."))
}
