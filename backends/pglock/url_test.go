package pglock

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/internal/pgurl"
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
		got := fmt.Sprintf("%v|%s|%s|%s|%d|%s", pgurl.Addrs(c), c.Database, c.Password, p.opts.Schema, p.pool.MaxConns, c.RuntimeParams["options"])
		if got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func TestURLNamesTheFix(t *testing.T) {
	t.Parallel()
	for params, want := range map[string]string{
		"ssl=no-verify":                  "write sslmode=require",
		"sslmode=no-verify":              "sslmode=require",
		"ssl=require":                    "write sslmode=verify-full",
		"ssl=false":                      "write sslmode=disable",
		"sslaccept=strict":               "write sslmode=verify-full",
		"sslcert=/dev/null":              "write sslrootcert",
		"sslcrl=list.pem":                "remove it",
		"gssencmode=require":             "write sslmode",
		"currentSchema=app":              "write schema=",
		"targetServerType=primary":       "write target_session_attrs=read-write",
		"keepalives_idle=30s":            "keepalives_idle",
		"keepalives_count=-1":            "keepalives_count",
		"ssl_min_protocol_version=SSLv3": "must be TLSv1.2 or TLSv1.3",
		"ssl_max_protocol_version=TLSv1": "must be at least TLS 1.2",
		"hostaddr=::1,127.0.0.1":         "one IP address for each host name",
	} {
		for _, text := range []string{"postgres://h/app?" + params, "host=h dbname=app " + params} {
			if _, err := newPostgresURL(text, os.LookupEnv); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got %v, want %q", text, err, want)
			}
		}
	}
}

// New connections take a new password from a service file, but never another database.
func TestURLKeepsItsDatabase(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "services")
	write := func(settings string) {
		if err := os.WriteFile(path, []byte("[locks]\n"+strings.ReplaceAll(settings, " ", "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("host=h dbname=app password=1")
	p, err := newPostgresURL("service=locks servicefile='"+path+"'", os.LookupEnv)
	if err != nil {
		t.Fatal(err)
	}
	for _, settings := range []string{"host=h dbname=app password=2", "host=other dbname=app password=3", "host=h dbname=other password=4"} {
		write(settings)
		c := p.pool.ConnConfig.Copy()
		if err := p.pool.BeforeConnect(t.Context(), c); err != nil || c.Host != "h" || c.Database != "app" || c.Password != "2" {
			t.Errorf("%s: got %s, %s, %s, %v", settings, c.Host, c.Database, c.Password, err)
		}
	}
}
