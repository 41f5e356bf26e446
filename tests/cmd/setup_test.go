package cmd_test

import (
	"encoding/json"
	"errors"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/fence"
	"github.com/go-dlm/dlm/tests/servers"
)

// doctorFinds runs doctor, and checks its exit code and one finding.
func doctorFinds(t *testing.T, s store, code int, check, severity, detail string, flags ...string) {
	t.Helper()
	out := s.run(t, code, append([]string{"doctor", "--json"}, flags...)...)
	var findings []struct{ Check, Severity, Detail string }
	if err := json.Unmarshal([]byte(out), &findings); err != nil {
		t.Fatal(err)
	}
	for _, f := range findings {
		if f.Check == check && f.Severity == severity && strings.Contains(f.Detail, detail) {
			return
		}
	}
	t.Errorf("no %s finding on %s with %q: %s", severity, check, detail, out)
}

func journalIn(url string) store { return store{url: url, env: []string{"DLM_JOURNAL=" + url}} }

func TestSetupPostgres(t *testing.T) {
	t.Parallel()
	pg := servers.StartPostgres(t, &servers.PostgresConfig{Durable: true})
	pg.MustDo("postgres", "CREATE ROLE worker LOGIN; CREATE ROLE limited LOGIN; CREATE ROLE dlm LOGIN SUPERUSER")
	urlOf := func(role, db string) string { return pg.URLFor(role, "", db) }
	ready := func(t *testing.T, url string) {
		t.Helper()
		doctorFinds(t, journalIn(url), 0, "fencing", "ok", "", "--fencing", "--strict")
		doctorFinds(t, journalIn(url), 0, "journal", "ok", "no hold is recorded")
	}
	for name, test := range map[string]func(t *testing.T, db string, admin store){
		"apply": func(t *testing.T, db string, admin store) {
			admin.run(t, 0, "schema", "apply")
			doctorFinds(t, journalIn(urlOf("worker", db)), 78, "fencing", "unknown", "the role lacks")
			pg.MustDo(db, "INSERT INTO dlm_fence VALUES ('r', 7)")
			admin.run(t, 0, "schema", "apply", "--grant", "worker")
			ready(t, urlOf("worker", db))
			if rows := pg.MustDo(db, "SELECT token FROM dlm_fence"); len(rows) != 1 || rows[0][0] != "7" {
				t.Errorf("the tokens are %v", rows)
			}
		},
		"print": func(t *testing.T, db string, _ store) {
			script := store{}.run(t, 0, "schema", "print", "--grant", "worker")
			if again := (store{}).run(t, 0, "schema", "print", "--grant", "worker"); again != script {
				t.Error("the script differs between runs")
			}
			pg.MustDo(db, script)
			pg.MustDo(db, script)
			ready(t, urlOf("worker", db))
		},
		"odd_names": func(t *testing.T, db string, _ store) {
			names := "&prefix=p_&schema=" + url.QueryEscape(`a'"\$dlm$;%s`)
			store{url: urlOf("postgres", db) + names}.run(t, 0, "schema", "apply", "--only", "journal,fencing", "--grant", "worker")
			s := store{url: "sqlite://" + t.TempDir() + "/locks.db", env: []string{"DLM_JOURNAL=" + urlOf("worker", db) + names}}
			doctorFinds(t, s, 0, "journal", "ok", "no hold is recorded")
		},
		"locks_only": func(t *testing.T, db string, admin store) {
			admin.run(t, 0, "schema", "apply", "--only", "locks", "--grant", "worker")
			worker := store{url: urlOf("worker", db)}
			doctorFinds(t, worker, 0, "fencing", "unknown", "not found", "--strict")
			doctorFinds(t, worker, 78, "fencing", "critical", "not found", "--fencing")
			admin.fails(t, 64, "--only", "schema", "apply", "--only", "fence")
			admin.fails(t, 64, "--only", "schema", "apply", "--only", "")
			admin.fails(t, 64, "is off", "schema", "apply", "--only", "journal", "--journal", "off")
		},
		"limited_role": func(t *testing.T, db string, _ store) {
			pg.MustDo(db, "REVOKE CREATE ON SCHEMA public FROM PUBLIC; CREATE SCHEMA dlm AUTHORIZATION limited; GRANT CREATE ON DATABASE "+db+" TO limited")
			limited := store{url: urlOf("limited", db)}
			pg.MustDo(db, "SET ROLE limited;"+limited.run(t, 0, "schema", "print"))
			limited.fails(t, 0, "warning: fencing: not set up", "schema", "apply")
			limited.fails(t, 69, "permission denied", "schema", "apply", "--only", "fencing")
			limited.run(t, 0, "run", "k", "true")
		},
		"own_schema": func(t *testing.T, db string, _ store) { // "$user" is the schema of the locks
			store{url: urlOf("dlm", db)}.run(t, 0, "schema", "apply", "--grant", "worker")
			ready(t, urlOf("worker", db))
		},
		"existing_table": func(t *testing.T, db string, admin store) {
			guard, err := fence.NewSQL(fence.PostgreSQL, &fence.SQLOptions{Table: "app.dlm_fence"})
			if err != nil {
				t.Fatal(err)
			}
			pg.MustDo(db, "CREATE SCHEMA app; GRANT USAGE ON SCHEMA app TO worker;"+guard.Schema())
			admin.fails(t, 0, "exists in the schema app", "schema", "apply")
			store{url: admin.url + "&search_path=public,app"}.run(t, 0, "schema", "apply", "--grant", "worker")
			ready(t, urlOf("worker", db)+"&search_path=app")
		},
		"named_journal": func(t *testing.T, db string, admin store) {
			here := urlOf("worker", db) + "&schema=audit"
			admin.run(t, 0, "schema", "apply", "--grant", "worker", "--journal", here)
			doctorFinds(t, store{url: urlOf("worker", db)}, 0, "journal", "ok", "no hold is recorded", "--journal", here)
			admin.fails(t, 0, "another database", "schema", "apply", "--journal", pg.URL("postgres"))
			doctorFinds(t, admin, 0, "journal", "ok", "no hold is recorded", "--journal", pg.URL("postgres"))
		},
		"changed_table": func(t *testing.T, db string, admin store) {
			for _, change := range []string{"SET UNLOGGED", "DROP CONSTRAINT dlm_fence_pkey", "ALTER token TYPE int", "DROP token"} {
				admin.run(t, 0, "schema", "apply")
				pg.MustDo(db, "ALTER TABLE dlm_fence "+change)
				doctorFinds(t, admin, 0, "fencing", "warning", "")
				pg.MustDo(db, "DROP TABLE dlm_fence")
			}
		},
		"pooled": func(t *testing.T, db string, _ store) {
			pooled := servers.StartPgBouncer(t, pg, "transaction", 4).URL(db)
			store{url: pooled}.run(t, 0, "schema", "apply", "--only", "locks,fencing,journal")
			doctorFinds(t, journalIn(pooled), 0, "fencing", "ok", "", "--fencing")
		},
	} {
		pg.MustDo("postgres", "CREATE DATABASE "+name)
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, name, store{url: pg.URL(name)})
		})
	}
}

// worksOnMySQL locks, fences, records and reads the history with one account.
func worksOnMySQL(t *testing.T, dsn string) {
	t.Helper()
	s := journalIn(dsn)
	token, err := strconv.ParseInt(strings.TrimSpace(s.run(t, 0, "run", "invoice", "--", "sh", "-c", "echo $DLM_TOKEN")), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	db, err := servers.OpenMySQL(dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	guard, err := fence.NewSQL(fence.MySQL, nil)
	if err != nil {
		t.Fatal(err)
	}
	write := func(token int64) error {
		tx, err := db.BeginTx(t.Context(), nil)
		if err != nil {
			return err
		}
		return errors.Join(guard.Check(t.Context(), tx, "invoice", token), tx.Commit())
	}
	if current, stale := write(token+1), write(token); current != nil || !errors.Is(stale, fence.ErrStale) {
		t.Errorf("the current token: %v; the stale one: %v", current, stale)
	}
	if out := s.run(t, 0, "history", "invoice", "--json"); !strings.Contains(out, strconv.FormatInt(token, 10)) || !strings.Contains(out, `"released"`) {
		t.Errorf("the history lacks the release of token %d: %s", token, out)
	}
	doctorFinds(t, s, 0, "journal", "ok", "the latest hold started", "--fencing")
}

// daemonRecordsIn serves a store with its own URL as the journal.
func daemonRecordsIn(t *testing.T, url string) {
	t.Helper()
	addr := servers.FreeAddr(t)
	daemon := store{defaultTimeout: true}.start(t, "serve", "--listen", addr, "--store", url, "--journal", url)
	daemon.says("recording the history")
	store{url: "dlm://" + addr + "?timeout=30s"}.run(t, 0, "run", "served", "true")
	eventually(t, "the daemon has recorded the hold", func() bool {
		return strings.Contains(journalIn(url).run(t, 0, "history", "--json"), `"served"`)
	})
}

func TestSetupMySQL(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(servers.TB, ...string) *servers.MySQL{"MySQL": servers.StartMySQL, "MariaDB": servers.StartMariaDB} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := start(t)
			server.MustDo("CREATE DATABASE shop; CREATE USER worker")
			admin := store{url: strings.Replace(server.URL(), "/test", "/shop", 1)}
			worker := store{url: "worker@tcp(" + server.Addr() + ")/shop"}

			admin.run(t, 0, "schema", "apply", "--only", "locks", "--grant", "worker")
			doctorFinds(t, admin, 0, "fencing", "unknown", "not found")
			doctorFinds(t, worker, 78, "fencing", "critical", "not found", "--fencing")
			worker.fails(t, 0, "warning: fencing: not set up", "schema", "apply")

			doctorFinds(t, journalIn(admin.url), 0, "journal", "unknown", "does not exist yet")
			doctorFinds(t, journalIn(worker.url), 0, "journal", "warning", "dlm schema apply --grant")
			worker.fails(t, 69, "journal: not set up", "schema", "apply", "--only", "journal")

			admin.fails(t, 0, "journal: ready", "schema", "apply", "--grant", "worker")
			worksOnMySQL(t, worker.url)
			daemonRecordsIn(t, worker.url)
			worker.fails(t, 0, "fencing: ready", "schema", "apply")

			for _, change := range []string{"ENGINE = MyISAM", "DROP PRIMARY KEY", "MODIFY resource VARCHAR(200)", "DROP token"} {
				server.MustDo("ALTER TABLE shop.dlm_fence " + change)
				doctorFinds(t, worker, 0, "fencing", "warning", "")
				server.MustDo("USE shop; DROP TABLE dlm_fence;" + admin.run(t, 0, "schema", "print", "--grant", "worker"))
			}
			doctorFinds(t, worker, 0, "fencing", "ok", "", "--fencing")

			// The administrator's account sets up a journal that has the worker's URL.
			named := worker.url + "?table=audit"
			admin.run(t, 0, "schema", "apply", "--only", "journal", "--grant", "worker", "--journal", named)
			doctorFinds(t, worker, 0, "journal", "ok", "no hold is recorded", "--journal", named)
			server.MustDo("REVOKE INSERT ON shop.audit_history_writers FROM worker")
			doctorFinds(t, worker, 0, "journal", "warning", "denied", "--journal", named)

			script := admin.run(t, 0, "schema", "print", "--grant", "worker")
			server.MustDo("USE test;" + script + script)
			worksOnMySQL(t, "worker@tcp("+server.Addr()+")/test")

			journal := servers.StartPostgres(t, nil).URL("postgres")
			admin.run(t, 0, "schema", "apply", "--grant", "worker", "--journal", journal)
			doctorFinds(t, worker, 0, "journal", "ok", "no hold is recorded", "--journal", journal)
		})
	}
}
