package mysqllock_test

import (
	"database/sql"
	"fmt"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/go-dlm/dlm/backends/mysqllock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/patterntest"
	"github.com/go-dlm/dlm/tests/rig"
)

// unit and window are the shortest times that a busy machine keeps up with.
const (
	unit   = 600 * time.Millisecond
	window = 2 * time.Second
)

func (f *fixture) harness(tb testing.TB) *drivertest.Harness {
	opts := mysqllock.Options{Prefix: rig.Namespace(), LivenessWindow: drivertest.LivenessWindow(tb, window)}
	h := rig.Harness(tb, unit, func(n *rig.Network) (driver.Backend, error) {
		config := mysql.NewConfig()
		config.User, config.Addr, config.DBName = "root", f.server.Addr(), "test"
		config.DialFunc, config.Logger = n.Dial, &mysql.NopLogger{}
		connector, err := mysql.NewConnector(config)
		if err != nil {
			return nil, err
		}
		db := sql.OpenDB(connector)
		db.SetMaxOpenConns(8)
		db.SetMaxIdleConns(8)
		tb.Cleanup(func() { db.Close() })
		return mysqllock.New(db, &opts)
	})
	h.Overrun, h.Kill = opts.LivenessWindow/4, nil // a waiter dies by falling silent
	h.Forget = func(tb testing.TB, key string) {
		if _, err := f.server.Do(tb.Context(), fmt.Sprintf("DELETE FROM dlm_locks WHERE prefix = '%s' AND lock_key = X'%x'", opts.Prefix, key)); err != nil {
			tb.Fatal(err)
		}
	}
	return h
}

func testConformance(f *fixture) {
	drivertest.Run(f.T, func(t *testing.T) *drivertest.Harness { return f.harness(t) })
}

func testOperations(f *fixture) {
	rig.Operations(f.T, longtest.Pick[uint64](1, 6), func(t *testing.T) *drivertest.Harness { return f.harness(t) })
}

func testPatterns(f *fixture) { patterntest.Run(f.T, patterntest.Over(f.harness)) }
