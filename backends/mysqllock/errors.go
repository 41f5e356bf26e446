package mysqllock

import (
	"context"
	"crypto/tls"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-sql-driver/mysql"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/mysqlurl"
)

const pkg = storeerr.Package("mysqllock")

// Problem classifies a [ServerError].
type Problem string

// The problems that a [ServerError] can have.
const (
	// ProblemAuth: the user or password is wrong, or the account cannot log in.
	ProblemAuth Problem = "authentication"
	// ProblemPermission: the account lacks a privilege, which the error names.
	ProblemPermission Problem = "permission"
	// ProblemDatabase: the database does not exist, or none is selected.
	ProblemDatabase Problem = "database"
	// ProblemTLS: only one side wants TLS, or a certificate is not trusted.
	ProblemTLS Problem = "TLS"
	// ProblemNotMySQL: the server does not speak the MySQL protocol.
	ProblemNotMySQL Problem = "not MySQL"
	// ProblemTooOld: the server is older than MySQL 8.0 or MariaDB 10.6.
	ProblemTooOld Problem = "too old"
	// ProblemReadOnly: the server or the session is read-only.
	ProblemReadOnly Problem = "read-only"
	// ProblemMultiPrimary: several servers accept writes; see [Options.AllowMultiPrimary].
	ProblemMultiPrimary Problem = "multi-primary"
	// ProblemNoSchema: the table is missing; see [CreateSchema].
	ProblemNoSchema Problem = "no schema"
	// ProblemSchemaVersion: a newer version of this package created the table.
	ProblemSchemaVersion Problem = "schema version"
	// ProblemWrongTable: the table is not dlm's, or its definition was changed.
	ProblemWrongTable Problem = "wrong table"
)

// Fixes that both errors and findings suggest.
const (
	applyHint         = "run `dlm schema apply` or call mysqllock.CreateSchema (for a migration tool: `dlm schema print` or mysqllock.SchemaSQL)"
	singlePrimaryHint = "use a server or a group with a single primary"
)

// ServerError reports a failure caused by the server's state or configuration. The call's
// error matches [driver.ErrInvalid] if an operator must fix the problem, and
// [driver.ErrNotApplied] if a retry may succeed. The call had no effect.
type ServerError struct {
	Problem Problem
	// Detail explains the problem, or is empty.
	Detail string
	// Err is the driver's or the server's error, or nil.
	Err error
}

func (e *ServerError) Error() string { return pkg.Message(string(e.Problem), e.Detail, e.Err) }

// Unwrap returns Err.
func (e *ServerError) Unwrap() error { return e.Err }

func problem(p Problem, err error, format string, args ...any) error {
	return storeerr.Refused(&ServerError{Problem: p, Detail: fmt.Sprintf(format, args...), Err: err})
}

func problemOf(err error) Problem {
	if e, ok := errors.AsType[*ServerError](err); ok {
		return e.Problem
	}
	return ""
}

func readOnlyError(err error) error {
	return storeerr.NotApplied(&ServerError{Problem: ProblemReadOnly, Detail: "the server is a replica or is read-only; connect to the primary", Err: err})
}

// errSession marks a state that the application has left on one connection, and that the
// backend cannot set aside. Other connections of the pool may work.
var errSession = errors.New("the pool has a connection")

func sessionError(state string) error {
	return storeerr.NotApplied(fmt.Errorf("%s: %w %s", pkg, errSession, state))
}

var (
	errOpenTransaction = sessionError("with an open transaction; begin transactions with DB.BeginTx, not with a BEGIN statement")
	errTemporaryTable  = sessionError("on which a temporary table hides the lock table; give that table another name")
	errLockedTables    = sessionError("that has locked tables; run LOCK TABLES on a sql.Conn, and unlock them before you close it")
)

// Error numbers that are needed in several places.
const (
	erDuplicateKey = 1062
	erOutOfRange   = 1690
)

// errorNumber returns the number of a server's error, or 0.
func errorNumber(err error) uint16 { return mysqlurl.ErrorNumber(err) }

func hasNumber(err error, numbers ...uint16) bool { return slices.Contains(numbers, errorNumber(err)) }

// mayBlameSession reports a statement that failed its guard, or before it: on the columns of
// a temporary table, or on a database's name in another character set.
func mayBlameSession(err error) bool {
	return hasNumber(err, erOutOfRange, 1054, 1044, 1049, 1064, 1142, 1146, 1300)
}

// tooManyConnections reports the connection limit of the server or the account.
func tooManyConnections(err error) bool { return hasNumber(err, 1040, 1203, 1226) }

// classify names the cause of a failure, and marks it if it had no effect. Any error that
// is not listed leaves the outcome unknown: a statement that is killed while it waits for
// a semi-synchronous replica has been committed.
func classify(ctx context.Context, err error) error {
	if err == nil || storeerr.HadNoEffect(err) {
		return err
	}
	switch errorNumber(err) {
	case 1045, 1130, 1251, 1698, 1820, 1862, 3118, 4151:
		return problem(ProblemAuth, err, "check the user, the password and the account's host")
	case 1044, 1142, 1143, 1227:
		return problem(ProblemPermission, err, "locks need SELECT, INSERT, UPDATE and DELETE on the table; "+
			"as an administrator, run `dlm schema apply --grant USER`")
	case 1046, 1049:
		return problem(ProblemDatabase, err, "name a database that exists")
	case 1146:
		return problem(ProblemNoSchema, err, "the lock table is missing; %s", applyHint)
	case 3159:
		return problem(ProblemTLS, err, "add tls=true to the URL")
	case 1036, 1290, 1792, 1836, 1874:
		return readOnlyError(err)
	case 1114:
		return storeerr.NotApplied(fmt.Errorf("%s: %w; free disk space on the server, or raise the limit of its tablespace: %w", pkg, cas.ErrFull, err))
	case 1137:
		return errTemporaryTable
	case 1099, 1100, 1223:
		return errLockedTables
	}
	switch {
	case tooManyConnections(err):
		return storeerr.NotApplied(fmt.Errorf("%s: %w; raise the limit of the account or the server", pkg, err))
	case hasNumber(err, erLockWait):
		return storeerr.NotApplied(fmt.Errorf("%s: %w; %s", pkg, err, lockWaitHint))
	case mysqlurl.LostRace(err), hasNumber(err, erDuplicateKey), errors.Is(err, mysql.ErrPktTooLarge):
		return storeerr.NotApplied(fmt.Errorf("%s: %w", pkg, err))
	case ctx.Err() != nil:
		return fmt.Errorf("%s: %w", pkg, withCause(ctx, err))
	case errors.Is(err, sqldriver.ErrBadConn): // nothing was sent, or rejectReadOnly is set
		return storeerr.NotApplied(&driver.UnreachableError{Err: fmt.Errorf("%s: the connection was closed, or the server is read-only: %w", pkg, err)})
	case errors.Is(err, mysql.ErrInvalidConn), hasNumber(err, 1053, 1927): // shutdown, connection killed
		return &driver.UnreachableError{Err: fmt.Errorf("%s: the connection was closed: %w", pkg, err)}
	}
	return fmt.Errorf("%s: %w", pkg, storeerr.MarkDeadline(ctx, err))
}

const (
	erLockWait   = 1205
	lockWaitHint = "another session locks the table or a row; a dump needs --single-transaction"
)

// withCause makes err match the reason why ctx has ended.
func withCause(ctx context.Context, err error) error {
	cause := ctx.Err()
	if errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		cause = context.DeadlineExceeded
	}
	switch {
	case errors.Is(err, cause):
		return err
	case errors.Is(err, context.Canceled):
		return cause
	}
	return fmt.Errorf("%w: %w", cause, err)
}

// notSent classifies a failure to get a connection.
func notSent(ctx context.Context, err error) error {
	switch {
	case errors.Is(err, mysql.ErrNoTLS), errors.As(err, new(*tls.CertificateVerificationError)), errors.As(err, new(tls.RecordHeaderError)):
		return problem(ProblemTLS, err, "check the parameters tls, ca and server_name")
	case errors.Is(err, mysql.ErrCleartextPassword), errors.Is(err, mysql.ErrNativePassword), errors.Is(err, mysql.ErrOldPassword),
		errors.Is(err, mysql.ErrUnknownPlugin):
		return problem(ProblemAuth, err, "")
	case errors.Is(err, mysql.ErrPktSync), errors.Is(err, mysql.ErrMalformPkt), strings.HasPrefix(err.Error(), "unsupported protocol version"):
		return problem(ProblemNotMySQL, err, "check the host and the port")
	case mysqlurl.RejectedParam(err) != nil:
		return pkg.Invalidf("%w", mysqlurl.RejectedParam(err))
	case err.Error() == "sql: database is closed":
		return fmt.Errorf("%w: %s: the application has closed its sql.DB", driver.ErrClosed, pkg)
	}
	return notRun(ctx, err)
}

// notRun classifies a failure that came before the statement itself.
func notRun(ctx context.Context, err error) error { return storeerr.NotApplied(classify(ctx, err)) }
