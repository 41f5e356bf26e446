package mysqllock

import (
	"database/sql"
	sqldriver "database/sql/driver"
	"reflect"
)

// maxWrappers bounds the search for the driver's connection inside those of other packages.
const maxWrappers = 8

// inspectDriver passes the struct of go-sql-driver's connection to read, if it finds one. It
// has state that MySQL does not offer in SQL, and that the driver does not export.
func inspectDriver(c *sql.Conn, read func(reflect.Value)) {
	_ = c.Raw(func(conn any) error { // the next statement reports a closed connection
		if v := unwrap(reflect.ValueOf(conn), maxWrappers); v.IsValid() {
			read(v)
		}
		return nil
	})
}

// unwrap follows the fields that are connections, as in a wrapper for tracing.
func unwrap(v reflect.Value, depth int) reflect.Value {
	for v.Kind() == reflect.Interface || v.Kind() == reflect.Pointer {
		v = v.Elem()
	}
	if v.Kind() != reflect.Struct || depth < 0 {
		return reflect.Value{}
	}
	if v.Type().PkgPath() == "github.com/go-sql-driver/mysql" {
		return v
	}
	for field, value := range v.Fields() {
		if !field.Type.Implements(reflect.TypeFor[sqldriver.Conn]()) {
			continue
		}
		if inner := unwrap(value, depth-1); inner.IsValid() {
			return inner
		}
	}
	return reflect.Value{}
}

// inTransaction reads the server's status flag. It is false for an unknown driver.
func inTransaction(c *sql.Conn) (open bool) {
	inspectDriver(c, func(conn reflect.Value) {
		status := conn.FieldByName("status")
		open = status.CanUint() && status.Uint()&1 != 0
	})
	return open
}

// configuredDatabase returns the database of the DSN, which USE does not change. It is empty
// if the DSN has none, and for an unknown driver.
func configuredDatabase(c *sql.Conn) (name string) {
	inspectDriver(c, func(conn reflect.Value) {
		if config := reflect.Indirect(conn.FieldByName("cfg")); config.Kind() == reflect.Struct {
			name = config.FieldByName("DBName").String()
		}
	})
	return name
}
