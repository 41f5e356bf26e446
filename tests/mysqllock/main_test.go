// Package mysqllock_test tests backends/mysqllock on MySQL and MariaDB.
package mysqllock_test

import (
	"testing"

	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestMain(m *testing.M) { drivertest.Main(m) }

// product starts a server.
type product func(servers.TB, ...string) *servers.MySQL

func TestMySQL(t *testing.T)   { testProduct(t, servers.StartMySQL) }
func TestMariaDB(t *testing.T) { testProduct(t, servers.StartMariaDB) }

// testProduct runs all cases that leave the server as it is. Each has its own prefix or table.
func testProduct(t *testing.T, start product) {
	t.Parallel()
	s := start(t)
	newFixture(t, s).createTable("")
	for _, c := range []struct {
		name string
		run  func(*fixture)
	}{
		{"Conformance", testConformance},
		{"Operations", testOperations},
		{"Patterns", testPatterns},
		{"KeysAreBytes", testKeysAreBytes},
		{"TokensAfterDeletion", testTokensAfterDeletion},
		{"Restore", testRestore},
		{"ReleasedKeysLeaveNoRows", testReleasedKeysLeaveNoRows},
		{"OneStatement", testOneStatement},
		{"RenewalsShareAStatement", testRenewalsShareAStatement},
		{"LockedRowDelaysOnlyItsRenewal", testLockedRowDelaysOnlyItsRenewal},
		{"ManyRenewalRecords", testManyRenewalRecords},
		{"ApplicationUsesUpThePool", testApplicationUsesUpThePool},
		{"CloseEndsItsStatements", testCloseEndsItsStatements},
		{"ApplicationWaitsForTheKeptConnection", testApplicationWaitsForTheKeptConnection},
		{"Settings", testSettings},
		{"Database", testDatabase},
		{"SessionStates", testSessionStates},
		{"UnusableSessions", testUnusableSessions},
		{"UncommittedRow", testUncommittedRow},
		{"SilentConnections", testSilentConnections},
		{"RepeatedRenewal", testRepeatedRenewal},
		{"RepeatAfterWait", testRepeatAfterWait},
		{"ConnectionLimit", testConnectionLimit},
		{"CreateSchema", testCreateSchema},
		{"WrongTable", testWrongTable},
		{"Permissions", testPermissions},
		{"URLs", testURLs},
		{"Check", testCheck},
	} {
		t.Run(c.name, func(t *testing.T) { c.run(newFixture(t, s)) })
	}
	if s.MariaDB {
		t.Run("DumpRecipe", func(t *testing.T) { testDumpRecipe(newFixture(t, s)) })
	}
}
