package etcdlock

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

const pkg storeerr.Package = "etcdlock"

// Problem classifies a [ServerError].
type Problem string

// The problems that a [ServerError] can have.
const (
	// ProblemAuth: user or password are wrong or missing.
	ProblemAuth Problem = "authentication"
	// ProblemPermission: the user may not read and write the range that the
	// detail names.
	ProblemPermission Problem = "permission"
	// ProblemTLS: one side speaks TLS and the other does not, or a certificate
	// is not trusted.
	ProblemTLS Problem = "TLS"
	// ProblemNotEtcd: the server is not etcd, or lacks API v3.
	ProblemNotEtcd Problem = "not etcd"
	// ProblemTooOld: the server is older than etcd 3.4.
	ProblemTooOld Problem = "too old"
	// ProblemNoSpace: the database has reached its quota. Compact and defragment
	// it, and disarm the alarm.
	ProblemNoSpace Problem = "no space"
	// ProblemBusy: the server is overloaded.
	ProblemBusy Problem = "too many requests"
	// ProblemForeign: a key under the prefix is not a lock.
	ProblemForeign Problem = "foreign key"
	// ProblemCorrupt: the members' data differ, and the server has raised the
	// alarm for it.
	ProblemCorrupt Problem = "corrupt"
	// ProblemClusters: the endpoints belong to different clusters.
	ProblemClusters Problem = "different clusters"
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

func (e *ServerError) Error() string { return pkg.Message(string(e.Problem), e.Detail, e.Err) }

// Unwrap returns Err.
func (e *ServerError) Unwrap() error { return e.Err }

// problem returns a ServerError that a retry would repeat.
func problem(p Problem, err error, format string, args ...any) error {
	return storeerr.Refused(&ServerError{Problem: p, Detail: fmt.Sprintf(format, args...), Err: err})
}

func hasProblem(err error, p Problem) bool {
	e, ok := errors.AsType[*ServerError](err)
	return ok && e.Problem == p
}

// refusals are the errors of requests that the server did not apply. ErrNoSpace is
// an exception, which the callers that write tickets handle.
var refusals = []struct {
	err     error
	mark    func(error) error
	problem Problem // optional
}{
	{rpctypes.ErrAuthFailed, storeerr.Refused, ProblemAuth},
	{rpctypes.ErrUserEmpty, storeerr.Refused, ProblemAuth},
	{rpctypes.ErrUserNotFound, storeerr.Refused, ProblemAuth},
	{rpctypes.ErrAuthNotEnabled, storeerr.Refused, ProblemAuth},
	{rpctypes.ErrPermissionDenied, storeerr.Refused, ProblemPermission},
	{rpctypes.ErrInvalidAuthToken, storeerr.NotApplied, ProblemAuth},
	{rpctypes.ErrAuthOldRevision, storeerr.NotApplied, ProblemAuth},
	{rpctypes.ErrNoSpace, storeerr.NotApplied, ProblemNoSpace},
	{rpctypes.ErrTooManyRequests, storeerr.NotApplied, ProblemBusy},
	{rpctypes.ErrCorrupt, storeerr.Refused, ProblemCorrupt},
	{rpctypes.ErrGRPCNotSupportedForLearner, storeerr.NotApplied, ""},
	{rpctypes.ErrLeaseNotFound, storeerr.NotApplied, ""},
	{rpctypes.ErrLeaseTTLTooLarge, storeerr.Invalid, ""},
	{rpctypes.ErrRequestTooLarge, storeerr.Invalid, ""},
	{rpctypes.ErrTooManyOps, storeerr.Invalid, ""},
}

// mentions reports whether an error's text contains any of the parts.
func mentions(err error, parts ...string) bool {
	return err != nil && slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(err.Error(), part) })
}

// fromEtcd reports whether an error is etcd's own. A proxy can return any code,
// and quote an error that it got for another request.
func fromEtcd(err error) bool {
	return err != nil && strings.HasPrefix(serverMessage(err), "etcdserver: ")
}

// serverMessage returns the text of the innermost error, without a status code.
func serverMessage(err error) string {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	message := rpctypes.ErrorDesc(err)
	if rest, ok := strings.CutPrefix(message, "rpc error: code = "); ok {
		_, message, _ = strings.Cut(rest, " desc = ") // a status that was forwarded as text
	}
	return message
}

// matches compares by text, because server errors arrive in several types.
func matches(err error, serverErrors ...error) bool {
	return err != nil && slices.ContainsFunc(serverErrors, func(e error) bool {
		return strings.HasPrefix(serverMessage(err), rpctypes.ErrorDesc(e))
	})
}

func tooManyOps(err error) bool { return matches(err, rpctypes.ErrTooManyOps) }
func leaseGone(err error) bool  { return matches(err, rpctypes.ErrLeaseNotFound) }

// classify marks a failure that had no effect, and names the server's problem.
func (b *Backend) classify(ctx context.Context, err error) error {
	if err == nil || storeerr.HadNoEffect(err) {
		return err
	}
	if end := ctx.Err(); end != nil {
		return fmt.Errorf("etcdlock: no response: %w", end)
	}
	if end := endedAtServer(ctx, err); end != nil {
		return fmt.Errorf("etcdlock: %w: %w", end, err)
	}
	plain := fmt.Errorf("etcdlock: %w", err)
	for _, r := range refusals {
		switch {
		case !matches(err, r.err):
		case r.problem == "":
			return r.mark(plain)
		case r.problem == ProblemPermission:
			return problem(r.problem, err, "the user needs readwrite permission on prefix %q", b.opts.Prefix)
		default:
			return r.mark(&ServerError{Problem: r.problem, Err: err})
		}
	}
	return plain
}

// classifyFirst is classify for a read that may be the first contact with a server.
// After other requests, these failures can come from a proxy that has forwarded the
// request, so the outcome is unknown.
func (b *Backend) classifyFirst(ctx context.Context, err error) error {
	classified := b.classify(ctx, err)
	if classified == nil || storeerr.HadNoEffect(classified) || ctx.Err() != nil {
		return classified
	}
	const notGRPC = "a proxy or another server responded"
	switch {
	case mentions(err, "authentication handshake failed", "x509:", "remote error: tls:", "first record does not look like a TLS handshake"):
		return problem(ProblemTLS, err, "")
	case mentions(err, "error reading server preface") && mentions(err, "frame", "HTTP/1"), status.Code(err) == codes.Unimplemented:
		return problem(ProblemNotEtcd, err, notGRPC)
	case passingHTTPStatus.MatchString(err.Error()):
		return storeerr.NotApplied(&ServerError{Problem: ProblemNotEtcd, Detail: notGRPC, Err: err})
	case mentions(err, "unexpected HTTP status", "unexpected content-type"):
		return problem(ProblemNotEtcd, err, notGRPC)
	case mentions(err, "Error while dialing", "error reading server preface"), errors.Is(err, clientv3.ErrNoAvailableEndpoints):
		return storeerr.NotApplied(classified) // there was no connection
	}
	return classified
}

// passingHTTPStatus matches gRPC's report of a status that invites a retry.
var passingHTTPStatus = regexp.MustCompile(`unexpected HTTP status code received from server: (5\d\d|408|429)`)

// deadlineDrift is how much earlier than the client a server may see a deadline pass.
const deadlineDrift = 10 * time.Millisecond

// endedAtServer returns the context's error if the server noticed its end first.
// The server may report that as an ordinary timeout. Earlier than that, such a
// status is about a proxy's context.
func endedAtServer(ctx context.Context, err error) error {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= deadlineDrift &&
		(interrupted(err) || matches(err, rpctypes.ErrTimeout) || mentions(err, context.DeadlineExceeded.Error())) {
		return context.DeadlineExceeded
	}
	return nil
}

// unconfirmed reports an unknown outcome for a call whose ticket exists, so that
// the manager repeats or withdraws the request.
func unconfirmed(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("etcdlock: no response: %w", ctx.Err())
	case storeerr.HadNoEffect(err):
		return fmt.Errorf("etcdlock: the ticket exists, but the grant is not confirmed: %v", err)
	}
	return err
}

func lostError(lease driver.Lease, taken bool) error {
	if taken {
		return storeerr.Lost(lease, driver.ReasonTaken)
	}
	return storeerr.Lost(lease, driver.ReasonGone)
}
