package mysqllock

import (
	"fmt"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/dlmurl"
)

func noEnv(string) (string, bool) { return "", false }

func parse(t *testing.T, text string, env dlmurl.Env) *mysqlURL {
	t.Helper()
	store, err := dlmurl.Parse(text, env)
	if err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return store.Schema.(*mysqlURL)
}

func TestURLAddress(t *testing.T) {
	for text, want := range map[string]string{
		"mysql://u:p%40@h/db":                      "u p@ tcp h:3306 db",
		"MariaDB://u@[::1]:1/d%20b":                "u  tcp [::1]:1 d b",
		"mysql://h/db?user=u&password=p":           "u p tcp h:3306 db",
		"mysql://u@/db?socket=/run/s":              "u  unix /run/s db",
		"mysql://u@localhost/db?socket=/run/s":     "u  unix /run/s db",
		"u:p@tcp(h)/db":                            "u p tcp h:3306 db",
		"tcp(h:1)/db":                              "  tcp h:1 db",
		"mysql://u:p@tcp(h:1)/db?parseTime=true":   "u p tcp h:1 db",
		"mariadb://u:p@tcp([::1]:1)/db":            "u p tcp [::1]:1 db",
		"u:p@/db":                                  "u p tcp 127.0.0.1:3306 db",
		"u:p@tcp/db":                               "u p tcp 127.0.0.1:3306 db",
		"u:/p@tcp()/db":                            "u /p tcp 127.0.0.1:3306 db",
		"mysql://u:p@tcp(:1)/db":                   "u p tcp 127.0.0.1:1 db",
		"u:p@unix/db":                              "u p unix /tmp/mysql.sock db",
		"mysql://u:p@tcp/db":                       "u p tcp tcp:3306 db",
		"mysql:p@tcp(h)/db":                        "mysql p tcp h:3306 db",
		"Redis:p@tcp(h)/db":                        "Redis p tcp h:3306 db",
		"u:a://b@c/%41?#(d)@tcp(h)/db":             "u a://b@c/%41?#(d) tcp h:3306 db",
		"u:p@unix(/run/s)/db?loc=Europe%2FBerlin":  "u p unix /run/s db",
		"u:p@tcp(h)/db?charset=utf8mb4,utf8&tls=0": "u p tcp h:3306 db",
	} {
		m := parse(t, text, noEnv)
		if got := strings.Join([]string{m.Config.User, m.Password(), m.Config.Net, m.Config.Addr, m.Config.DBName}, " "); got != want {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
	m := parse(t, "mysql://h/db", func(name string) (string, bool) { return name, !strings.HasSuffix(name, "_FILE") })
	if m.Config.User != "DLM_MYSQL_USER" || m.Password() != "DLM_MYSQL_PASSWORD" {
		t.Errorf("from the environment: %s:%s", m.Config.User, m.Password())
	}
}

func TestURLParameters(t *testing.T) {
	m := parse(t, "mysql://h/db?table=a.b&prefix=p&liveness_window=1s&poll_interval=2s&clock_skew=3s&server_clock=false&"+
		"allow_multi_primary=true&pool_max_conns=4&create_schema=true&timeout=5s&time_zone=%27%2B01:00%27&AUTOCOMMIT=0&LOCK_WAIT_TIMEOUT=9", noEnv)
	got := fmt.Sprint(m.opts, m.PoolSize, m.create, m.Config.Timeout, m.Config.Params)
	if want := "{a.b p 1s 2s 3s true true 0} 4 true 5s map[autocommit:1 innodb_lock_wait_timeout:5 lock_wait_timeout:9 time_zone:'+01:00']"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	for params, want := range map[string]string{
		"": "plain", "tls=false": "plain", "ssl-mode=DISABLED": "plain",
		"tls=true": "verified", "server_name=x": "verified", "ssl-mode=VERIFY_CA": "verified",
		"tls=skip-verify": "unverified", "ssl-mode=REQUIRED": "unverified", "insecure=true": "unverified", "tls=preferred": "optional",
	} {
		m, got := parse(t, "mysql://h/db?"+params, noEnv), "verified"
		switch {
		case m.TLS == nil:
			got = "plain"
		case m.Config.AllowFallbackToPlaintext:
			got = "optional"
		case m.TLS().InsecureSkipVerify:
			got = "unverified"
		}
		if got != want {
			t.Errorf("%s: %s, want %s", params, got, want)
		}
	}
}

func TestBadURLs(t *testing.T) {
	for text, want := range map[string]string{
		"mysql://u:S3CRET@h":                          "database is missing",
		"mysql://u:S3CRET@/db":                        "host is missing",
		"mysql://u:S3CRET@a,b/db":                     "several hosts",
		"mysql://u:S3CRET@h/db/more":                  "only the name of a database",
		"mysql://u:1/S3CRET@h/db":                     "an @ after the host",
		"mysql://u:1?S3CRET@h/db":                     "an @ after the host",
		"mysql://u:S3CRET/db":                         "not a URL",
		"mysql://u:%S3CRET@h/db":                      "not a URL",
		"mysql://h/db&password=S3CRET":                "write ? before",
		"mysql://h/db?parseTime=S3CRET":               "parameter parseTime",
		"mysql://h/db?tls=S3CRET":                     "parameter tls",
		"mysql://h/db?strict=true":                    "unknown parameter",
		"mysql://h/db?a%3Db=S3CRET":                   "unknown parameter",
		"mysql://h/db?table=a%60b":                    "parameter table",
		"mysql://h/db?prefix=%ff":                     "parameter prefix",
		"mysql://h/db?server_clock=no":                "parameter server_clock",
		"mysql://h/db?tls=false&server_name=x":        "need tls=true",
		"mysql://h/db?tls=skip-verify&ca=x":           "needs tls=true",
		"mysql://h/db?socket=/s":                      "without a host",
		"mysql+pymysql://u:S3CRET@h/db":               "remove +pymysql",
		"u:S3CRET@tcp(h":                              "malformed DSN",
		"u:S3CRET@tcp(h)":                             "malformed DSN",
		"u:S3CRET@tcp(h)/":                            "database is missing",
		"u:S3CRET@tcp(h:S3CRET)/db":                   "not a URL",
		"u:x@tcp(h)/S3CRET@tcp(h":                     "malformed DSN",
		"u:a://S3CRET@tcp(h)/db?password=S3CRET":      "given twice",
		"u:S3CRET://a@tcp(h)/db?liveness_window=1day": "parameter liveness_window",
	} {
		_, err := dlmurl.Parse(text, noEnv)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "S3CRET") {
			t.Errorf("%s: %v, want %q and no secret", text, err, want)
		}
	}
}

func TestRedactDSN(t *testing.T) {
	for _, text := range []string{"u:S3CRET@tcp(h)/db", "mysql://u:S3CRET@tcp(h)/db", "u:S3CRET@/db", "u:S3CRET://S3CRET@S3CRET@unix(/s)/db"} {
		if got := dlmurl.Redact(text); strings.Contains(got, "S3CRET") || !strings.HasSuffix(got, "/db") {
			t.Errorf("%s is redacted as %s", text, got)
		}
	}
}

func TestGrantSQL(t *testing.T) {
	for account, want := range map[string]string{
		"app": "TO `app`;", "app@10.%": "TO `app`@`10.%`;", "'a@b'@'::1'": "TO `a@b`@`::1`;", "": "", "a@": "", "a`b": "", "a'; --": "",
	} {
		if got, err := GrantSQL(account, nil); (err != nil) != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%q: %q, %v, want %q", account, got, err, want)
		}
	}
}
