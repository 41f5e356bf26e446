package history_test

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/history"
	_ "github.com/go-dlm/dlm/history/mysqljournal"
	"github.com/go-dlm/dlm/tests/servers"
)

// mysqlSite has a database of its own, and a table whose name looks like a placeholder.
func mysqlSite(t *testing.T, server *servers.MySQL, name string) *site {
	database := strings.ReplaceAll(name, " ", "_")
	exec := func(statement string) {
		t.Helper()
		_, err := server.Do(t.Context(), "SET sql_mode = ''; "+strings.ReplaceAll(statement, "TABLE_", database+".a$1_history_"))
		check(t, err)
	}
	exec("CREATE DATABASE " + database)
	return &site{t, "mysql://root@" + server.Addr() + "/" + database + "?table=a$1&", exec}
}

func TestJournalOnMySQL(t *testing.T) {
	tests := map[string]func(*site){
		"exact bytes": testExactBytes, "unfinished setup": testUnfinishedSetup, "sets of locks": testSetsOfLocks,
		"large": testLargeJournal, "writers and retention": testWritersAndRetention, "atomic write": testAtomicWrite,
	}
	maps.Copy(tests, journalTests)
	for product, start := range map[string]func(servers.TB, ...string) *servers.MySQL{"mysql": servers.StartMySQL, "mariadb": servers.StartMariaDB} {
		t.Run(product, func(t *testing.T) {
			t.Parallel()
			server := start(t, "--default-storage-engine=MyISAM", "--innodb-default-row-format=compact", "--default-time-zone=+05:00",
				"--log-bin=binlog", "--binlog-format=STATEMENT")
			for name, test := range tests {
				t.Run(name, func(t *testing.T) { test(mysqlSite(t, server, "db "+name)) })
			}
			t.Run("store URL", func(t *testing.T) { testStoreURL(mysqlSite(t, server, "store"), server) })
			t.Run("replica", func(t *testing.T) { testReplica(mysqlSite(t, server, "copy"), server) })
		})
	}
}

func testExactBytes(s *site) {
	j := s.open("charset=latin1")
	texts := []string{"job", "Job", "job ", "job\x00", "jöb", "j\xf6b", "🔒", `'\"; $1`, strings.Repeat("\xfe", 1024)}
	for _, text := range texts {
		byKey, byOwner := released(text, time.Hour, 0), released("owners", time.Hour, 0)
		byKey.Owner, byKey.Label, byKey.Client, byKey.Reason, byKey.ForcedBy, byOwner.Owner = text, text, text, text, text, text
		s.write(j, byKey, byOwner)
		s.equal("the hold", s.page(j, history.Query{Key: text}).Holds, []history.Hold{byKey})
	}
	s.equal("owners", len(s.page(j, history.Query{Key: "owners"}).Holds), len(texts))
}

// The first writer can die after any statement.
func testUnfinishedSetup(s *site) {
	s.open("")
	for _, undo := range []string{"DELETE FROM TABLE_meta", "DROP TABLE TABLE_meta", "DROP TABLE TABLE_meta, TABLE_gaps, TABLE_runs"} {
		s.exec(undo)
		loc, err := history.Parse(s.url+"create_schema=false", nil)
		check(s, err)
		if _, err := loc.Open(s.Context(), history.ReadWrite); !errors.Is(err, history.ErrNoJournal) {
			s.Errorf("%s: %v, want ErrNoJournal", undo, err)
		}
		j := s.open("")
		s.write(j, released("k", time.Hour, 0))
		s.equal(undo, s.keys(j, history.Query{}), "k")
	}
}

func testSetsOfLocks(s *site) {
	s.url = strings.TrimSuffix(s.url, "table=a$1&")
	long := "table=" + strings.Repeat("t", 63)
	for _, names := range []string{"", "prefix=a", "prefix=A", long + "1", long + "2", long[:51], "table=test.dlm_locks"} {
		j := s.open(names)
		s.write(j, released("k"+names, time.Hour, 0))
		s.equal("holds", s.keys(j, history.Query{}), "k"+names)
	}
	s.equal("the default", s.keys(s.open("table=dlm_locks"), history.Query{}), "k")
}

// The write takes several requests, and retention measures only a sample.
func testLargeJournal(s *site) {
	const n = 4000 // with five tokens each and 904 bytes per hold, 17 MB
	holds := make([]history.Hold, n)
	for i := range holds {
		holds[i] = released(fmt.Sprintf("%0100d", i), time.Duration(n-i)*time.Second, 0)
	}
	j := s.open("")
	s.write(j, holds...)
	for i := 1; i < 5; i++ {
		s.exec(fmt.Sprintf(`INSERT INTO TABLE_holds (token, %[1]s) SELECT %[2]d, %[1]s FROM TABLE_holds WHERE token = 1`,
			"lock_key, owner, state, start_known, started, ended", i+1))
	}
	s.exec("ANALYZE TABLE TABLE_holds")
	oldest := history.Query{Key: holds[0].Key}
	s.prune("max_size=30MB")
	s.equal("the oldest holds below the limit", len(s.page(j, oldest).Holds), 5)
	_, err := s.open("max_size=12MB").Prune(s.Context())
	check(s, err)
	s.equal("the oldest holds above the limit", len(s.page(j, oldest).Holds), 0)
}

// Retention locks writers before holds, and a write locks them in the other order.
func testWritersAndRetention(s *site) {
	const writers, rounds = 4, 10
	var wg sync.WaitGroup
	for w := range writers {
		j := s.open(fmt.Sprintf("max_age=%dd", w+1)) // each setting makes retention due for the others
		wg.Go(func() {
			for i := range rounds {
				err := j.Write(s.Context(), &history.Batch{Writer: history.Writer{Name: fmt.Sprint(w)}, Heartbeat: began, Holds: []history.Hold{
					{Key: fmt.Sprint(i), Start: began, TTL: time.Hour, Outcome: history.Held}, released(fmt.Sprint("old", i), 200*time.Hour, 0),
				}})
				if _, pruneErr := j.Prune(s.Context()); errors.Join(err, pruneErr) != nil {
					s.Error(err, pruneErr)
				}
			}
		})
	}
	wg.Wait()
	s.equal("open holds", len(s.page(s.open(""), history.Query{Since: began}).Holds), rounds)
}

// What a failed write has done is not committed by the next one.
func testAtomicWrite(s *site) {
	j := s.open("")
	s.exec("RENAME TABLE TABLE_writers TO TABLE_away")
	if j.Write(s.Context(), &history.Batch{Heartbeat: began, Holds: []history.Hold{released("failed", time.Hour, 0)}}) == nil {
		s.Error("a write succeeded without its table")
	}
	s.write(j, released("k", time.Hour, 0))
	s.exec("RENAME TABLE TABLE_away TO TABLE_writers")
	s.equal("holds", s.keys(j, history.Query{}), "k")
}

func testStoreURL(s *site, server *servers.MySQL) {
	s.exec("CREATE USER secure IDENTIFIED BY 'p@ss' REQUIRE SSL; GRANT ALL ON store.* TO secure")
	params := "/store?ca=" + url.QueryEscape(server.CAFile()) + "&liveness_window=1s&poll_interval=1s&clock_skew=1s&server_clock=false" +
		"&allow_multi_primary=true&token_offset=5&pool_max_conns=1&create_schema=true&parseTime=true&clientFoundRows=true&autocommit=0" +
		"&sql_mode=ANSI&sql_select_limit=0&sql_safe_updates=1&completion_type=CHAIN&timestamp=1&"
	for i, address := range []string{"mysql://secure:p%40ss@" + server.Addr(), "mariadb://secure:p%40ss@" + server.Addr(), "secure:p@ss@tcp(" + server.Addr() + ")"} {
		s.url = address + params
		j := s.open("")
		s.write(j, released(fmt.Sprint(i), 200*time.Hour, 0), released("k", time.Hour, 0))
		s.prune(fmt.Sprintf("max_age=%dd", i+1))
		s.equal("holds", s.keys(j, history.Query{}), "k")
	}
	_, err := history.OpenReader(s.Context(), s.url+"time_zone=S3CRET")
	if err == nil || strings.Contains(err.Error(), "S3CRET") || !strings.Contains(err.Error(), "connection parameter") {
		s.Errorf("a rejected parameter: %v", err)
	}
}

// The server would let an administrator write.
func testReplica(s *site, server *servers.MySQL) {
	j := s.open("")
	server.MustDo("SET GLOBAL read_only = ON")
	defer server.MustDo("SET GLOBAL read_only = OFF")
	loc, err := history.Parse(s.url+"prefix=new", nil)
	check(s, err)
	for _, err := range []error{j.Write(s.Context(), &history.Batch{Holds: []history.Hold{released("k", time.Hour, 0)}}), loc.Schema.Apply(s.Context())} {
		if err == nil || !strings.Contains(err.Error(), "connect to the primary") {
			s.Errorf("writing to a replica: %v", err)
		}
	}
	s.equal("holds", s.keys(j, history.Query{}), "")
}
