package mysqllock_test

import (
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
)

func testRestore(f *fixture) {
	table := rig.Namespace()
	f.createTable(table)
	var clients []driver.Backend
	last := make(map[string]int64)
	cycle := func(b driver.Backend, key string) {
		f.Helper()
		lease := f.Granted(b, request(key, rig.Namespace()))
		if lease.Token <= last[key] {
			f.Errorf("key %s: token %d follows %d", key, lease.Token, last[key])
		}
		last[key] = lease.Token
		f.Must(b.Release(f.Ctx(), lease))
	}
	// Each key is named after the client that locks it first after the restore.
	first := map[string]driver.Backend{"author": f.backend(), "witness": f.backend(), "new": f.backend()}
	for _, b := range first {
		clients = append(clients, b)
	}
	for key := range first {
		cycle(first["author"], key)
	}
	f.do(fmt.Sprintf("CREATE TABLE %s_backup LIKE %[1]s; INSERT INTO %[1]s_backup SELECT * FROM %[1]s", table))
	for range 5 {
		time.Sleep(longtest.Pick(0, 15*time.Second))
		for key := range first {
			cycle(first["witness"], key)
		}
		cycle(first["author"], "author")
	}
	f.do(fmt.Sprintf("DROP TABLE %s; RENAME TABLE %[1]s_backup TO %[1]s", table))
	for key, b := range first {
		cycle(b, key)
		for _, b := range clients {
			cycle(b, key)
		}
	}
}
