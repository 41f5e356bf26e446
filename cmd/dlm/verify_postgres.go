package main

import (
	"io/fs"
	"net/url"
	"os"
	"regexp"
	"strings"
)

// checkPostgresFiles rejects pipes among the files that pgx opens itself. Each
// client of dlm verify would find them empty, or wait for a writer.
func checkPostgresFiles(connString string) error {
	for _, param := range []string{"passfile", "servicefile", "sslcert", "sslkey", "sslrootcert"} {
		source := "PG" + strings.ToUpper(param)
		path := os.Getenv(source)
		if match := regexp.MustCompile(`\b` + param + `\s*=\s*'?([^&\s'"]+)`).FindStringSubmatch(connString); match != nil {
			source = param
			path, _ = url.PathUnescape(match[1])
		}
		if info, err := os.Stat(path); path == "/dev/stdin" || err == nil && info.Mode()&fs.ModeNamedPipe != 0 {
			return usageError("%s is a pipe, but every client process must read it; use a regular file", source)
		}
	}
	return nil
}
