package servers

import (
	"cmp"
	"context"
	"crypto/sha256"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/go-sql-driver/mysql"
)

// MySQL is one MySQL or MariaDB server with the default durability. It offers TLS, has
// an empty database named test, and its user root needs no password. Its methods are
// safe for concurrent use, but those that fail the test are for the test's goroutine.
type MySQL struct {
	daemon
	// MariaDB tells the two products apart.
	MariaDB bool
	data    string
}

// OnDisk is the setting for a server whose data is on disk. Otherwise it is in memory if
// there is room, where a sync costs nothing.
const OnDisk = "--innodb-flush-method=O_DIRECT"

// SemiSync are the settings of a primary, of either product, whose commits wait for a replica.
var SemiSync = []string{
	"--log-bin=binlog", "--sync-binlog=1", "--loose-rpl-semi-sync-source-enabled=ON",
	"--loose-rpl-semi-sync-master-enabled=ON", "--loose-rpl-semi-sync-master-wait-point=AFTER_SYNC",
}

// StartMySQL starts a MySQL server, and returns when it responds. Settings are further
// arguments, such as "--innodb-lock-wait-timeout=5", which win over those of the package.
func StartMySQL(tb TB, settings ...string) *MySQL {
	tb.Helper()
	m := &MySQL{daemon: daemon{tb: tb, what: "mysqld", bin: condaProgram(tb, "mysql-server", "mysqld")}}
	const redoLog = "--innodb-redo-log-capacity=8M"
	m.start(slices.Concat([]string{
		redoLog, "--mysqlx=OFF", "--performance-schema=OFF", "--gtid-mode=ON", "--enforce-gtid-consistency=ON",
		"--plugin-load-add=semisync_source.so;semisync_replica.so", "--rpl-semi-sync-replica-enabled=ON",
	}, settings), func(data string) error {
		script := filepath.Join(m.dir, "init.sql")
		text := "CREATE USER root@'127.0.0.1';\nGRANT ALL ON *.* TO root@'127.0.0.1' WITH GRANT OPTION;\nCREATE DATABASE test;\n"
		if err := os.WriteFile(script, []byte(text), 0o600); err != nil {
			return err
		}
		if err := runAs(nil, m.dir, m.bin, append(m.arguments(data), redoLog, "--initialize-insecure", "--init-file="+script)...); err != nil {
			return err
		}
		return os.Remove(filepath.Join(data, "auto.cnf")) // each copy needs its own UUID
	})
	return m
}

// StartMariaDB is [StartMySQL] for MariaDB.
func StartMariaDB(tb TB, settings ...string) *MySQL {
	tb.Helper()
	bin := "/usr/sbin/mariadbd" // not where everybody looks for programs
	if _, err := os.Stat(bin); err != nil {
		bin = command(tb, "mariadbd")
	}
	install := command(tb, "mariadb-install-db")
	m := &MySQL{daemon: daemon{tb: tb, what: "mariadbd", bin: bin}, MariaDB: true}
	const redoLog = "--innodb-log-file-size=8M"
	m.start(append([]string{redoLog, "--rpl-semi-sync-slave-enabled=ON"}, settings...), func(data string) error {
		if err := runAs(nil, m.dir, install, append(m.arguments(data), redoLog, "--auth-root-authentication-method=normal", "--skip-test-db")...); err != nil {
			return err
		}
		return os.Mkdir(filepath.Join(data, "test"), 0o700)
	})
	return m
}

// arguments are shared with the program that initializes the data.
func (m *MySQL) arguments(data string) []string {
	// A server removes the temporary tables that it finds when it starts.
	args := []string{"--no-defaults", "--datadir=" + data, "--tmpdir=" + m.dir, "--skip-name-resolve"}
	if os.Geteuid() == 0 {
		args = append(args, "--user=root")
	}
	return args
}

func (m *MySQL) start(settings []string, initialize func(data string) error) {
	m.tb.Helper()
	var memory string
	if !slices.Contains(settings, OnDisk) {
		memory = tempMemoryDir(m.tb)
	}
	m.argv = func() []string {
		port := strconv.Itoa(m.port)
		return slices.Concat(m.arguments(m.data), []string{
			"--port=" + port, "--bind-address=127.0.0.1", "--socket=" + m.Socket(), "--server-id=" + port,
			"--ssl-cert=" + filepath.Join(m.dir, certFile), "--ssl-key=" + filepath.Join(m.dir, keyFile),
			"--innodb-buffer-pool-size=32M", "--max-connections=1000", "--relay-log=relay", "--relay-log-recovery=ON",
		}, settings)
	}
	m.ready = func(ctx context.Context) error {
		rows, err := m.Do(ctx, "SELECT @@datadir")
		if err == nil && filepath.Clean(rows[0][0]) != m.data {
			err = fmt.Errorf("another server has the port, with data in %s", rows[0][0])
		}
		return err
	}
	m.begin(func() error {
		m.data = filepath.Join(cmp.Or(memory, m.dir), "data")
		id, err := theIdentity()
		if err != nil {
			return err
		}
		template, err := m.template(initialize)
		if err != nil {
			return err
		}
		return errors.Join(id.write(m.dir), os.CopyFS(m.data, os.DirFS(template)))
	})
}

var mysqlTemplates sync.Mutex

// template returns the data of a new server, which the user's cache keeps for later runs.
func (m *MySQL) template(initialize func(data string) error) (string, error) {
	mysqlTemplates.Lock()
	defer mysqlTemplates.Unlock()
	version, err := exec.Command(m.bin, "--version").Output()
	if err != nil {
		return "", fmt.Errorf("%s --version: %w", m.bin, err)
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	cache = filepath.Join(cache, "dlm-test-servers")
	sum := sha256.Sum256(version)
	dir := filepath.Join(cache, fmt.Sprintf("%s-data-%x", m.what, sum[:8]))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	if err := os.MkdirAll(cache, 0o755); err != nil {
		return "", err
	}
	fresh, err := os.MkdirTemp(cache, "init-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(fresh)
	if err := initialize(fresh); err != nil {
		return "", err
	}
	err = os.Rename(fresh, dir)
	if _, missing := os.Stat(dir); missing == nil { // another process may have been faster
		return dir, nil
	}
	return "", err
}

// Socket returns the path of the server's Unix socket.
func (m *MySQL) Socket() string { return filepath.Join(m.dir, "socket") }

// CAFile returns the path of the certificate that signed the server's.
func (m *MySQL) CAFile() string { return filepath.Join(m.dir, caFile) }

// DSN returns the name of a database for the driver of go-sql-driver, with further parameters.
func (m *MySQL) DSN(database string, params ...string) string {
	return fmt.Sprintf("root@tcp(%s)/%s?%s", m.Addr(), database, strings.Join(params, "&"))
}

// URL returns the URL of the database test for the user root, with further parameters.
func (m *MySQL) URL(params ...string) string {
	return fmt.Sprintf("mysql://root@%s/test?%s", m.Addr(), strings.Join(params, "&"))
}

// OpenMySQL is [sql.Open] with a driver that does not log.
func OpenMySQL(dsn string) (*sql.DB, error) {
	config, err := mysql.ParseDSN(dsn)
	if err != nil {
		return nil, err
	}
	config.Logger = &mysql.NopLogger{}
	connector, err := mysql.NewConnector(config)
	if err != nil {
		return nil, err
	}
	return sql.OpenDB(connector), nil
}

// Do runs statements as root in the database test, and returns the rows of all their results.
func (m *MySQL) Do(ctx context.Context, text string) (all [][]string, err error) {
	db, err := OpenMySQL(m.DSN("test", "multiStatements=true"))
	if err != nil {
		return nil, err
	}
	defer db.Close()
	rows, err := db.QueryContext(ctx, text)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for more := true; more; more = rows.NextResultSet() {
		for rows.Next() {
			row, err := scanStrings(rows)
			if err != nil {
				return nil, err
			}
			all = append(all, row)
		}
	}
	return all, rows.Err()
}

func scanStrings(rows *sql.Rows) ([]string, error) {
	columns, err := rows.Columns()
	if err != nil {
		return nil, err
	}
	values, targets := make([]sql.NullString, len(columns)), make([]any, len(columns))
	for i := range values {
		targets[i] = &values[i]
	}
	err = rows.Scan(targets...)
	row := make([]string, len(values))
	for i, value := range values {
		row[i] = value.String
	}
	return row, err
}

// MustDo is Do, but fails the test on error.
func (m *MySQL) MustDo(text string) [][]string {
	m.tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), changePatience)
	defer cancel()
	rows, err := m.Do(ctx, text)
	if err != nil {
		m.tb.Fatalf("servers: %s on %s: %s: %v", m.what, m.Addr(), text, err)
	}
	return rows
}

// Follow makes the server a replica of a primary that has a binary log.
func (m *MySQL) Follow(primary *MySQL) {
	m.tb.Helper()
	change := "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = %d, SOURCE_USER = 'root', " +
		"SOURCE_CONNECT_RETRY = 1, SOURCE_RETRY_COUNT = 86400, SOURCE_AUTO_POSITION = 1"
	if m.MariaDB {
		change = "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = %d, MASTER_USER = 'root', " +
			"MASTER_CONNECT_RETRY = 1, MASTER_USE_GTID = slave_pos"
	}
	m.MustDo(fmt.Sprintf(change, primary.port) + "; START REPLICA")
}

// CatchUp waits until a replica has applied what the primary has committed so far.
func (m *MySQL) CatchUp(primary *MySQL) {
	m.tb.Helper()
	position, wait := "@@gtid_executed", "WAIT_FOR_EXECUTED_GTID_SET"
	if m.MariaDB {
		position, wait = "@@gtid_binlog_pos", "MASTER_GTID_WAIT"
	}
	query := fmt.Sprintf("SELECT %s('%s', %d)", wait, primary.MustDo("SELECT " + position)[0][0], int(startPatience.Seconds()))
	if m.MustDo(query)[0][0] != "0" {
		m.tb.Fatalf("servers: %s on %s does not catch up: %q", m.what, m.Addr(), m.MustDo("SHOW REPLICA STATUS"))
	}
}
