package mysqlurl

import (
	"cmp"
	"context"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

const (
	pkg = storeerr.Package("mysql")
	// connectTimeout applies when database/sql connects in the background, to refill a full
	// pool. A renewal does not depend on that: it takes the next connection that is given back.
	connectTimeout = 5 * time.Second
)

// IsReadOnly is a condition in SQL. It is needed because the server does not enforce read_only
// for administrators.
const IsReadOnly = "(CONCAT(@@read_only) NOT IN ('0', 'OFF') OR @@innodb_read_only)"

// Connect implements driver.Connector. It reads the password and certificate files again.
func (m *URL) Connect(ctx context.Context) (_ sqldriver.Conn, err error) {
	defer pkg.Recover(&err) // the driver panics on some malformed greetings
	_, hasDeadline := ctx.Deadline()
	if _, forCall := intent.Of(ctx); !hasDeadline && !forCall {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, cmp.Or(m.Config.Timeout, connectTimeout))
		defer cancel()
	}
	config := m.Config.Clone()
	config.Passwd = m.Password()
	if m.TLS != nil {
		config.TLS = m.TLS.For(config.Addr)
	}
	connector, err := mysql.NewConnector(config)
	if err != nil {
		return nil, err
	}
	return connector.Connect(ctx)
}

// Driver implements driver.Connector.
func (m *URL) Driver() sqldriver.Driver { return mysql.MySQLDriver{} }

// ErrorNumber returns the number of a server's error, or 0.
func ErrorNumber(err error) uint16 {
	if e, ok := errors.AsType[*mysql.MySQLError](err); ok {
		return e.Number
	}
	return 0
}

// LostRace reports a deadlock, a row or table that changed under the statement, or a
// conflict in a replication group. The server has rolled the statement back.
func LostRace(err error) bool {
	return slices.Contains([]uint16{1213, 1020, 1412, 3101}, ErrorNumber(err))
}

// RejectedParam explains a failure to connect that a parameter of the URL has caused. It
// returns nil for any other.
func RejectedParam(err error) error {
	switch number := ErrorNumber(err); number {
	case 1193:
		return fmt.Errorf("unknown connection parameter: %w", err)
	case 1054, 1064, 1115, 1228, 1229, 1231, 1232, 1238, 1253, 1273, 1298: // the message would quote the value
		return fmt.Errorf("the server rejects the value of a connection parameter (error %d); put text in single quotes", number)
	}
	return nil
}
