package faulttable

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"modernc.org/sqlite"

	_ "github.com/go-dlm/dlm/backends/sqlitelock"
	"github.com/go-dlm/dlm/tests/servers"
)

// lockFileVariable makes the test binary hold a file's write lock.
const lockFileVariable = "DLM_TEST_LOCK_SQLITE_FILE"

func init() {
	if path := os.Getenv(lockFileVariable); path != "" {
		holdWriteLock(path)
		os.Exit(0)
	}
	const noNetwork, noCredentials = "a file is used without a network", "a file has no credentials, and permissions apply only when it is opened"
	register("sqlite",
		row{state: frozen, start: sqliteLockedByOther},
		row{state: deadConnections, notApplicable: noNetwork},
		row{state: clientClosed, notApplicable: "the backend opens the file itself, and takes no client"},
		row{state: credentialsRefused, notApplicable: noCredentials},
		row{state: authenticationRequired, notApplicable: noCredentials},
		row{state: proxyErrors, notApplicable: noNetwork},
		row{state: nonPrimary, notApplicable: "a file has no replicas"},
		row{state: full, start: sqliteDiskFull},
		row{state: filesReplaced, notApplicable: "the URL names no secret or certificate files"},
		row{state: sessionChanged, notApplicable: "the backend opens the file itself, and takes no client"},
		row{state: limitReached, notApplicable: "a file has no limit but its disk; see the state full"},
		row{state: restored, start: sqliteRestored},
	)
}

// sqliteFault is for states that stop only writers.
func sqliteFault(path, cause string) *fault {
	open := openURL("sqlite://" + path)
	return &fault{open: open, witness: open, cause: cause, outcomes: all(succeeds, get, list)}
}

// holdWriteLock returns when standard input ends.
func holdWriteLock(path string) {
	db, err := sql.Open("sqlite", "file:"+path+"?_busy_timeout=60000")
	if err == nil {
		_, err = db.ExecContext(context.Background(), "BEGIN IMMEDIATE")
	}
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	fmt.Println("locked")
	_, _ = io.Copy(io.Discard, os.Stdin)
}

func sqliteLockedByOther(t *testing.T) *fault {
	path := filepath.Join(t.TempDir(), "locks.db")
	other := servers.ChildCommand(t.Context(), os.Args[0])
	other.Env, other.Stderr = append(os.Environ(), lockFileVariable+"="+path), os.Stderr
	stdin, inErr := other.StdinPipe()
	stdout, outErr := other.StdoutPipe()
	f := sqliteFault(path, `another connection keeps the file locked`)
	f.namesHang = true
	f.begin = func() {
		if err := errors.Join(inErr, outErr, other.Start()); err != nil {
			t.Fatal(err)
		}
		if _, err := bufio.NewReader(stdout).ReadString('\n'); err != nil {
			t.Fatalf("the other process did not get the write lock: %v", err)
		}
	}
	f.end = func() {
		if err := errors.Join(stdin.Close(), other.Wait()); err != nil {
			t.Fatal(err)
		}
	}
	return f
}

func sqliteDiskFull(t *testing.T) *fault {
	const size = 16 << 20
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("mode=0700,size=", size)); err != nil {
		servers.Missing(t, "mounting a tmpfs needs root: "+err.Error())
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	ballast := filepath.Join(dir, "ballast")
	f := sqliteFault(filepath.Join(dir, "locks.db"), `disk is full`)
	f.begin = func() {
		if err := os.WriteFile(ballast, make([]byte, size), 0o600); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("filling the disk: %v", err)
		}
	}
	f.end = func() {
		if err := os.Remove(ballast); err != nil {
			t.Fatal(err)
		}
	}
	return f
}

// sqliteRestored does what .backup and .restore do in the sqlite3 shell.
func sqliteRestored(t *testing.T) *fault {
	type copier interface {
		NewBackup(string) (*sqlite.Backup, error)
		NewRestore(string) (*sqlite.Backup, error)
	}
	path := filepath.Join(t.TempDir(), "locks.db")
	copyPages := func(start func(copier, string) (*sqlite.Backup, error)) {
		db, err := sql.Open("sqlite", "file:"+path+"?_busy_timeout=60000")
		if err != nil {
			t.Fatal(err)
		}
		defer db.Close()
		until(t, "copying the database", func(ctx context.Context) error {
			conn, err := db.Conn(ctx)
			if err != nil {
				return err
			}
			defer conn.Close()
			return conn.Raw(func(raw any) error {
				copying, err := start(raw.(copier), path+".backup")
				if err != nil {
					return err
				}
				_, err = copying.Step(-1)
				return errors.Join(err, copying.Finish())
			})
		})
	}
	return restoring(sqliteFault(path, ""), func() func() {
		copyPages(copier.NewBackup)
		return func() { copyPages(copier.NewRestore) }
	})
}
