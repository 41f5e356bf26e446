package pglock

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestURLConfig(t *testing.T) {
	for name, value := range map[string]string{"PGHOST": "env", "PGPORT": "", "PGPASSWORD": "e", "PGDATABASE": "", "PGOPTIONS": ""} {
		t.Setenv(name, value)
	}
	// Addresses, database, password, schema, pool size and options, or an error.
	for text, want := range map[string]string{
		"postgres:///app": "[env:5432]|app|e||8|",
		"postgres://u:p@s%2F@a:1,[::1]:2/app?schema=x+y":   "[a:1 [::1]:2]|app|p@s/|x y|8|",
		"postgres://%2Fx%2Fy:7/app":                        "[/x/y/.s.PGSQL.7]|app|e||8|",
		"postgresql://?host=/x&dbname=app&password=a+b@c":  "[/x/.s.PGSQL.5432]|app|a+b@c||8|",
		"postgres://h/app?options=-c%20a=b+-c+d%3De":       "[h:5432]|app|e||8|-c a=b -c d=e",
		"postgres://h/app?pool_max_conns=2&pgbouncer=true": "[h:5432]|app|e||2|",
		"host=h dbname=app password='a b' schema=x":        "[h:5432]|app|a b|x|8|",
		"postgres://h/app?pgbouncer=true&mode=advisory":    "mode=advisory needs its own session",
		"host=h":                              "the name of the database is missing",
		"host=h;password=S3CRET":              "separate key=value pairs with spaces",
		"host=h dbname=app password=a S3CRET": "malformed key=value string",
		"postgres://h/app?password=S3CRET&connect_timeout=x":    "invalid connect_timeout",
		"postgres://h/app?sslrootcert=/missing&password=S3CRET": "unusable file",
	} {
		p, err := newPostgresURL(text, os.LookupEnv)
		if err != nil {
			if !strings.HasPrefix(err.Error(), want) || strings.Contains(err.Error(), "S3CRET") {
				t.Errorf("%s: got %v, want %s", text, err, want)
			}
			continue
		}
		c := p.pool.ConnConfig
		got := fmt.Sprintf("%v|%s|%s|%s|%d|%s", urlAddrs(p.pool), c.Database, c.Password, p.opts.Schema, p.pool.MaxConns, c.RuntimeParams["options"])
		if got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}
