package pglock

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/go-dlm/dlm/backends/pglock/internal/advisory"
	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/pgurl"
)

const pkg = pgsql.Package

// Problem classifies a [ServerError].
type Problem string

// The problems that a [ServerError] can have.
const (
	// ProblemAuth: the user or password is wrong or missing, or the server does not
	// accept this user from this host.
	ProblemAuth Problem = "authentication"
	// ProblemPermission: the user lacks a privilege, which the error names.
	ProblemPermission Problem = "permission"
	// ProblemDatabase: there is no such database.
	ProblemDatabase Problem = "database"
	// ProblemTLS: one side wants TLS and the other does not, or a certificate is
	// not trusted.
	ProblemTLS Problem = "TLS"
	// ProblemNotPostgres: the server is not PostgreSQL.
	ProblemNotPostgres Problem = "not PostgreSQL"
	// ProblemTooOld: the server is older than PostgreSQL 12.
	ProblemTooOld Problem = "too old"
	// ProblemReadOnly: the server is a standby, or its transactions are
	// read-only.
	ProblemReadOnly Problem = "read-only"
	// ProblemNoSchema: a table or a function is missing; see [CreateSchema].
	ProblemNoSchema Problem = "no schema"
	// ProblemSchemaVersion: the tables are those of another version of this
	// package.
	ProblemSchemaVersion Problem = "schema version"
	// ProblemPooling: a connection pooler does not support the way the driver uses
	// its connections.
	ProblemPooling Problem = "pooling"
	// ProblemNameCollision: a table or index of the application has a name that
	// this package needs. Set [Options.Schema] or [Options.Prefix].
	ProblemNameCollision Problem = "name collision"
)

// Fixes that both errors and findings suggest.
const (
	applyHint     = "run `dlm schema apply` or call pglock.CreateSchema (for a migration tool: `dlm schema print` or pglock.SchemaSQL)"
	collisionHint = "choose another schema or a prefix (schema= or prefix= in the URL, Options.Schema or Options.Prefix in Go)"

	connectionLimitHint = "raise the connection limit of the role, the database or the pooler, or the server's max_connections"
)

// ServerError reports a failure caused by the server's state or configuration.
// The call's error matches [driver.ErrInvalid] if an operator must fix the problem,
// and [driver.ErrNotApplied] if a retry may succeed. The call had no effect.
type ServerError struct {
	Problem Problem
	// Detail explains the problem, or is empty.
	Detail string
	// Err is the client's or the server's error, or nil.
	Err error
}

func (e *ServerError) Error() string {
	return pkg.Message(string(e.Problem), e.Detail, e.Err)
}

// Unwrap returns Err.
func (e *ServerError) Unwrap() error { return e.Err }

// problemOf returns the problem of a ServerError, or "".
func problemOf(err error) Problem {
	if e, ok := errors.AsType[*ServerError](err); ok {
		return e.Problem
	}
	return ""
}

// reason returns the message of the underlying error.
func reason(err error) string {
	if e, ok := errors.AsType[*ServerError](err); ok && e.Err != nil {
		err = e.Err
	}
	return pgsql.Message(err)
}

// problem makes a ServerError that lasts until the credentials or the server's setup change.
func problem(p Problem, err error, format string, args ...any) error {
	return &driver.RefusedError{Err: &ServerError{Problem: p, Detail: fmt.Sprintf(format, args...), Err: err}}
}

// transientProblem makes a ServerError that a retry may fix.
func transientProblem(p Problem, err error, format string, args ...any) error {
	return fmt.Errorf("%w: %w", driver.ErrNotApplied, &ServerError{Problem: p, Detail: fmt.Sprintf(format, args...), Err: err})
}

// SQLSTATEs that need special handling.
const (
	stateIsolation    = "DL001" // of our own functions
	stateCollision    = "DL003" // of schema.sql
	stateNoColumn     = "42703"
	stateNoMemory     = "53200"
	stateNoObject     = "42704"
	stateLockTimeout  = "55P03"
	stateNoPrepared   = "26000"
	statePrepared     = "42P05"
	stateNoTable      = "42P01"
	stateNoSchema     = "3F000"
	stateNoFunction   = "42883"
	stateNoPrivilege  = "42501"
	stateNoDatabase   = "3D000"
	stateUnknown      = "40003" // whether the statement was completed
	stateProtocol     = "08P01"
	stateTooManyConns = "53300"
	stateIdleTimeout  = "57P05"
)

// classify names the cause of a failure, and marks it if it had no effect. Each
// statement is a transaction, so one that the server rejects is rolled back.
func (o *Options) classify(err error) error {
	if err == nil || storeerr.HadNoEffect(err) {
		return err
	}
	err = pgurl.CauseFirst(err)
	if evidence, ok := errors.AsType[advisory.PoolingError](err); ok {
		return problem(ProblemPooling, nil, "%s: advisory locks do not work through a pooler in transaction mode; "+
			"connect directly, or use session pooling", evidence)
	}
	// Not driver.ErrBadConn: there are drivers that return it for a connection
	// that has broken under a statement.
	unsent := errors.As(err, new(pgsql.UnsentError)) || pgconn.SafeToRetry(err) || errors.As(err, new(*pgconn.ConnectError))
	code := pgsql.State(err)
	if serverGone(err) {
		err = &driver.UnreachableError{Err: err}
	}
	switch {
	case strings.HasPrefix(code, "28"):
		return problem(ProblemAuth, err, "")
	case unknownParameter(err):
		return pkg.Invalidf("unknown connection parameter: %w", err)
	case invalidParameter(err):
		return pkg.Invalidf("invalid connection parameter: %w", err)
	case tooManyConnections(err):
		return fmt.Errorf("%w: pglock: %w; %s", driver.ErrNotApplied, err, connectionLimitHint)
	case code == stateNoDatabase:
		return problem(ProblemDatabase, err, "")
	case code == stateNoPrivilege:
		return problem(ProblemPermission, err, "%s", grantHint)
	case code == stateNoTable, code == stateNoSchema, code == stateNoFunction:
		return o.noSchema(err)
	case errors.Is(err, pgsql.ErrReadOnly):
		return readOnlyError(nil)
	case code == pgsql.StateReadOnly:
		return readOnlyError(err)
	case code == stateNoMemory:
		return fmt.Errorf("%w: pglock: %w; if the server's lock table is full, raise max_locks_per_transaction", driver.ErrNotApplied, err)
	case code == stateNoPrepared, code == statePrepared:
		return transientProblem(ProblemPooling, err, "connections go through a pooler that does not support prepared statements; "+
			"with pgx through database/sql add default_query_exec_mode=exec to the URL")
	case code == "57P01", code == "57P02", endsSession(err) && code != stateIdleTimeout:
		// The server ends the session. It may say so to a statement that has
		// taken effect and waited for replicas.
	case code == stateUnknown, code == stateProtocol, strings.HasPrefix(code, "08"):
	case code != "":
		return fmt.Errorf("%w: pglock: %w", driver.ErrNotApplied, err)
	}
	if unsent {
		return classifyUnsent(err)
	}
	return fmt.Errorf("pglock: %w", err)
}

// serverGone reports whether the server closed the connection, is shutting down or
// is starting up.
func serverGone(err error) bool {
	code := pgsql.State(err)
	return code == "57P01" || code == "57P02" || code == "57P03" || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.Is(err, pgconn.ErrConnClosed) || errors.Is(err, sqldriver.ErrBadConn)
}

// brokenBeforeUse reports whether a connection failed before a request was sent on it.
func brokenBeforeUse(err error) bool {
	return errors.As(err, new(pgsql.UnsentError)) && (pgsql.State(err) == "" || serverGone(err))
}

// endsSession reports whether the server or a pooler sent an error above the level ERROR.
func endsSession(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && slices.Contains([]string{"FATAL", "PANIC"}, cmp.Or(e.SeverityUnlocalized, e.Severity))
}

func readOnlyError(err error) error {
	return transientProblem(ProblemReadOnly, err, "the server is a standby, or default_transaction_read_only is on")
}

// unknownParameter reports whether the server or PgBouncer rejected a startup parameter.
// pgx sends every name in a URL that it does not know as one.
func unknownParameter(err error) bool {
	return errors.As(err, new(*pgconn.ConnectError)) &&
		(pgsql.State(err) == stateNoObject || pgsql.State(err) == stateProtocol && strings.Contains(err.Error(), "unsupported startup parameter"))
}

// invalidParameter reports whether the server rejected the value of a startup parameter,
// a setting that a client cannot change, or the syntax of options.
func invalidParameter(err error) bool {
	return errors.As(err, new(*pgconn.ConnectError)) && slices.Contains([]string{"22023", "55P02", "42601"}, pgsql.State(err))
}

// tooManyConnections reports whether the server or PgBouncer is at a connection limit.
func tooManyConnections(err error) bool {
	code := pgsql.State(err)
	return code == stateTooManyConns || code == stateProtocol && strings.Contains(err.Error(), "no more connections allowed")
}

// classifyUnsent says of what kind a failure is by which nothing was sent.
func classifyUnsent(err error) error {
	switch {
	case tlsMismatch(err):
		return problem(ProblemTLS, err, "")
	case notPostgres(err):
		return problem(ProblemNotPostgres, err, "")
	}
	return fmt.Errorf("%w: pglock: %w", driver.ErrNotApplied, err)
}

// noSchema says what is missing and where it comes from.
func (o *Options) noSchema(err error) error {
	return problem(ProblemNoSchema, err, "the lock tables (%s and others) or their functions are missing; %s", o.name("meta"), applyHint)
}

// tlsMismatch says that two sides do not agree on TLS.
func tlsMismatch(err error) bool {
	for _, is := range []bool{
		errors.As(err, new(tls.RecordHeaderError)),
		errors.As(err, new(*tls.CertificateVerificationError)),
		errors.As(err, new(tls.AlertError)),
		errors.As(err, new(x509.HostnameError)),
		errors.As(err, new(x509.UnknownAuthorityError)),
	} {
		if is {
			return true
		}
	}
	return strings.Contains(err.Error(), "server refused TLS")
}

// notPostgres says that what answered while a connection was being made does
// not speak the protocol.
func notPostgres(err error) bool {
	text := err.Error()
	return errors.As(err, new(*pgproto3.ExceededMaxBodyLenErr)) || strings.Contains(text, "unknown message type") ||
		strings.Contains(text, "invalid message length") || strings.Contains(text, "received unexpected message") ||
		strings.Contains(text, "invalid length of") || strings.Contains(text, "invalid body length")
}

// contextError returns the context's error if it has ended or caused err, or nil.
func contextError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if storeerr.HitDeadline(ctx, err) {
		return fmt.Errorf("%w: %w", context.DeadlineExceeded, err)
	}
	return nil
}
