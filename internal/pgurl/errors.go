package pgurl

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// CauseFirst rewrites an error of connecting so that it starts with the cause. It returns
// other errors, and nil, unchanged.
//
// pgx tries each address with and without TLS, and lists all failures in that order. The
// first is often only the server's choice between the two.
func CauseFirst(err error) error {
	connect, ok := errors.AsType[*pgconn.ConnectError](err)
	if !ok || errors.As(err, new(*connectError)) {
		return err
	}
	joined, ok := connect.Unwrap().(interface{ Unwrap() []error })
	if !ok {
		return err
	}
	var all []attempt
	for _, failure := range joined.Unwrap() {
		all = append(all, newAttempt(failure))
	}
	causes := slices.DeleteFunc(slices.Clone(all), func(a attempt) bool { return slices.ContainsFunc(all, a.yieldsTo) })
	slices.SortStableFunc(causes, func(a, b attempt) int { return cmp.Compare(a.rank(), b.rank()) })

	result := &connectError{}
	var texts []string
	for _, cause := range causes {
		result.errs = append(result.errs, cause.err)
		if text := cause.String(); !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}
	result.errs = append(result.errs, err)
	text := fmt.Sprintf("%s; connecting as user %q to database %q", strings.Join(texts, "; "), connect.Config.User, connect.Config.Database)
	result.text = strings.Replace(err.Error(), connect.Error(), text, 1)
	return result
}

// connectError wraps the causes before the original error, so that errors.As finds them first.
type connectError struct {
	text string
	errs []error
}

func (e *connectError) Error() string { return e.text }

func (e *connectError) Unwrap() []error { return e.errs }

// attempt is one failed connection.
type attempt struct {
	addr   string // empty if a host name could not be resolved
	err    error
	server *pgconn.PgError // the server's response, or nil
}

// newAttempt takes pgx's error apart, which reads "ADDRESS (HOST): CAUSE".
func newAttempt(err error) attempt {
	a := attempt{err: err}
	a.server, _ = errors.AsType[*pgconn.PgError](err)
	if cause := errors.Unwrap(err); cause != nil && strings.HasSuffix(err.Error(), "): "+cause.Error()) {
		a.addr, _, _ = strings.Cut(err.Error(), " (")
		a.err = cause
	}
	return a
}

// yieldsTo reports whether a failed only in the choice of TLS, and other got further
// on the same server.
func (a attempt) yieldsTo(other attempt) bool {
	if a.addr != other.addr {
		return false
	}
	return a.refusedTLS() && !other.refusedTLS() || a.refusedByHBA() && other.server != nil && !other.refusedByHBA()
}

func (a attempt) refusedTLS() bool { return strings.Contains(a.err.Error(), "server refused TLS") }

func (a attempt) refusedByHBA() bool {
	return a.server != nil && strings.Contains(a.server.Message, "pg_hba.conf")
}

// rank is lowest for the responses after which pgx tries no other host: a wrong password,
// a missing database, and no permission to connect.
func (a attempt) rank() int {
	switch {
	case a.server == nil:
		return 2
	case slices.Contains([]string{"28P01", "3D000", "42501"}, a.server.Code):
		return 0
	}
	return 1
}

func (a attempt) String() string {
	text := a.err.Error()
	if a.server != nil {
		text = a.server.Message + " (SQLSTATE " + a.server.Code + ")"
	}
	if strings.Contains(text, a.addr) {
		return text
	}
	return text + " at " + a.addr
}
