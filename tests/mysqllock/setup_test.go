package mysqllock_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/go-dlm/dlm/backends/mysqllock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func testCreateSchema(f *fixture) {
	f.opts.Table = "test." + rig.Namespace() + "-$"
	b := f.over(f.openDB(f.server.DSN("")))
	f.cannotLock(b, mysqllock.ProblemNoSchema, "dlm schema apply")
	f.finds(b, "schema", driver.SeverityCritical, "missing")
	ctx := f.Ctx()
	var all sync.WaitGroup
	for range 6 {
		db := f.db()
		all.Go(func() {
			if err := mysqllock.CreateSchema(ctx, db, &f.opts); err != nil {
				f.Error(err)
			}
		})
	}
	all.Wait()
	f.Granted(b, request("k", "a"))
	f.createTable(f.opts.Table)
	f.Refused(f.backend(), request("k", "b"))
}

func testWrongTable(f *fixture) {
	for _, c := range []struct {
		old, new string
		problem  mysqllock.Problem
		text     string
	}{
		{"InnoDB", "MyISAM", mysqllock.ProblemWrongTable, "ENGINE = InnoDB"},
		{"lock_key VARBINARY(512)", "lock_key VARCHAR(512)", mysqllock.ProblemWrongTable, "lock_key is not VARBINARY"},
		{"VARBINARY(512)", "VARBINARY(100)", mysqllock.ProblemWrongTable, "lock_key is not VARBINARY"},
		{"MEDIUMBLOB", "BLOB", mysqllock.ProblemWrongTable, "data is not MEDIUMBLOB"},
		{"DATETIME(6)", "DATETIME", mysqllock.ProblemWrongTable, "written is not DATETIME(6)"},
		{"PRIMARY KEY", "KEY", mysqllock.ProblemWrongTable, "primary key"},
		{"(prefix, lock_key)", "(prefix, lock_key, version)", mysqllock.ProblemWrongTable, "primary key"},
		{"PRIMARY KEY (", "id SERIAL, PRIMARY KEY (id, ", mysqllock.ProblemWrongTable, "further columns"},
		{"dlm schema 1", "orders", mysqllock.ProblemWrongTable, "choose another name"},
		{"dlm schema 1", "dlm schema 2", mysqllock.ProblemSchemaVersion, "upgrade dlm"},
	} {
		f.run(c.new, func(f *fixture) {
			f.opts.Table = rig.Namespace()
			text, err := mysqllock.SchemaSQL(&f.opts)
			f.Must(err)
			f.do(strings.Replace(text, c.old, c.new, 1))
			b := f.backend()
			f.cannotLock(b, c.problem, c.text)
			f.finds(b, "schema", driver.SeverityCritical, c.text)
			f.hasProblem(mysqllock.CreateSchema(f.Ctx(), f.db(), &f.opts), c.problem, c.text)
		})
	}
}

func testPermissions(f *fixture) {
	user, table := rig.Namespace(), rig.Namespace()
	admin, err := dlmurl.Parse(f.server.URL("table="+table, quoted("sql_mode", "")), nil)
	f.Must(err)
	if err := admin.Schema.Apply(f.Ctx(), user); err == nil || len(f.do("SELECT 1 FROM mysql.user WHERE user = '"+user+"'")) > 0 {
		f.Fatalf("a grant to a missing account returned %v, or created it", err)
	}
	f.do("CREATE USER " + user)
	url := fmt.Sprintf("mysql://%s@%s/test?table=%s", user, f.server.Addr(), table)
	f.cannotLock(f.openURL(url), mysqllock.ProblemPermission, "--grant")
	for _, privilege := range []string{"SELECT", "INSERT", "UPDATE", "DELETE"} {
		f.Must(admin.Schema.Apply(f.Ctx(), user+"@%"))
		b := f.openURL(url + "&create_schema=true")
		f.Granted(b, request(privilege, "a"))
		f.finds(b, "rights", driver.SeverityOK, "")
		f.do(fmt.Sprintf("REVOKE %s ON %s FROM %s", privilege, table, user))
		f.finds(b, "rights", driver.SeverityCritical, privilege+" command denied")
	}
}

func testURLs(f *fixture) {
	const password = "S3CRET@/:?"
	user, addr, prefix := rig.Namespace(), f.server.Addr(), "prefix="+f.opts.Prefix
	f.do(fmt.Sprintf("CREATE USER %s IDENTIFIED BY '%s'; GRANT ALL ON test.* TO %[1]s", user, password))
	file := filepath.Join(f.TempDir(), "password")
	f.Must(os.WriteFile(file, []byte(password), 0o600))
	f.Granted(f.backend(), request("k", "a"))
	for url, transport := range map[string]string{
		fmt.Sprintf("%s:%s@tcp(%s)/test?parseTime=true&autocommit=0", user, password, addr):      "no TLS",
		fmt.Sprintf("mysql://%s:%s@unix(%s)/test?timeout=9s", user, password, f.server.Socket()): "no TLS",
		fmt.Sprintf("mariadb://%s@%s/test?password_file=%s&tls=preferred", user, addr, file):     "TLSv1",
		f.server.URL("ca=" + f.server.CAFile()):                                                  "TLSv1",
	} {
		b := f.openURL(url + "&" + prefix)
		f.Refused(b, request("k", "b"))
		f.finds(b, "connection", driver.SeverityOK, transport)
		f.finds(b, "session", driver.SeverityOK, "")
	}
	for _, c := range []struct {
		url, check string
		problem    mysqllock.Problem
	}{
		{"mysql://" + user + ":S3CRET@" + addr + "/test", "authentication", mysqllock.ProblemAuth},
		{"mysql://root@" + addr + "/missing", "database", mysqllock.ProblemDatabase},
		{f.server.URL("tls=true"), "TLS", mysqllock.ProblemTLS},
		{f.server.URL("ca="+f.server.CAFile(), "server_name=other"), "TLS", mysqllock.ProblemTLS},
	} {
		b := f.openURL(c.url)
		f.cannotLock(b, c.problem, "")
		f.finds(b, c.check, driver.SeverityCritical, "")
	}
	for _, param := range []string{"passwd=S3CRET", "passwd=S3CRET+S3CRET", "sql_mode=S3CRET", "time_zone=S3CRET", "charset=S3CRET"} {
		_, err := f.openURL(f.server.URL(param)).Acquire(f.Ctx(), request("k", "b"))
		if !errors.Is(err, driver.ErrInvalid) || !strings.Contains(err.Error(), "connection parameter") || strings.Contains(err.Error(), "S3CRET") {
			f.Errorf("%s: %v", param, err)
		}
	}
}

func testCheck(f *fixture) {
	findings, err := f.backend().Check(f.Ctx())
	f.Must(err)
	var checks []string
	for _, finding := range findings {
		if checks = append(checks, finding.Check); finding.Severity != driver.SeverityOK {
			f.Errorf("with the defaults: %+v", finding)
		}
	}
	if got, want := strings.Join(checks, " "), "connection version schema role rights clock cluster durability replicas session"; got != want {
		f.Errorf("the checks are %q, want %q", got, want)
	}
	f.finds(f.backend("autocommit=0"), "session", driver.SeverityWarning, "autocommit")
	proxy := servers.StartProxy(f, f.server.Addr())
	proxy.Refuse()
	f.finds(f.over(f.proxiedDB(proxy)), "connection", driver.SeverityCritical, "")
}
