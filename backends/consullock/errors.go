package consullock

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/connerr"
	"github.com/go-dlm/dlm/internal/backend/httpreply"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

const pkg storeerr.Package = "consullock"

// Problem classifies a [ServerError].
type Problem string

// The problems that a [ServerError] can have.
const (
	// ProblemToken: the server does not know the ACL token.
	ProblemToken Problem = "ACL token"
	// ProblemPermission: the ACL token lacks a permission; the detail names the rules
	// that locks need.
	ProblemPermission Problem = "permission"
	// ProblemTLS: one side speaks TLS and the other does not, or a certificate
	// is not trusted.
	ProblemTLS Problem = "TLS"
	// ProblemNotConsul: the server is not a Consul agent.
	ProblemNotConsul Problem = "not Consul"
	// ProblemTooOld: the agent is older than Consul 1.10.
	ProblemTooOld Problem = "too old"
	// ProblemKeyName: the agent rejects ":" in key names, as Consul 1.21.5 does.
	ProblemKeyName Problem = "key name"
	// ProblemDatacenter: the agent does not know the datacenter.
	ProblemDatacenter Problem = "datacenter"
	// ProblemSession: the server rejects the requested session.
	ProblemSession Problem = "session"
	// ProblemNoLeader: the servers have no leader.
	ProblemNoLeader Problem = "no leader"
	// ProblemBusy: the agent is overloaded.
	ProblemBusy Problem = "too many requests"
	// ProblemForeign: a key under the prefix is not a lock.
	ProblemForeign Problem = "foreign key"
	// ProblemFormat: a lock has a record in a format that this version cannot read.
	ProblemFormat Problem = "unknown record format"
	// ProblemClusters: the agents belong to different clusters or datacenters.
	ProblemClusters Problem = "different clusters"
)

// ServerError reports a failure caused by the server's state or configuration. It
// is inside a [driver.RefusedError] if an operator must fix the problem, and
// matches [driver.ErrNotApplied] if a retry may succeed. The call had no effect.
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

// problem returns a ServerError that lasts until the credentials or the setup change.
func problem(p Problem, err error, format string, args ...any) error {
	return storeerr.Refused(&ServerError{Problem: p, Detail: fmt.Sprintf(format, args...), Err: err})
}

// hiddenKeys is the error if Consul omits keys from a response.
func (b *Backend) hiddenKeys() error {
	return problem(ProblemPermission, nil, "the token cannot read the keys of a lock; it needs %s", rules(b.opts.Prefix))
}

func noResponse(ctx context.Context) error {
	return fmt.Errorf("consullock: no response from Consul: %w", ctx.Err())
}

func keptChanging(key string) error {
	return fmt.Errorf("consullock: key %q kept changing during the request", key)
}

// unconfirmed removes an error's promise that the call had no effect, so that the
// caller withdraws its ticket.
func unconfirmed(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return noResponse(ctx)
	case !storeerr.HadNoEffect(err):
		return err
	}
	plain := fmt.Errorf("consullock: could not confirm the queued request: %v", err)
	if errors.As(err, new(*net.OpError)) {
		return &driver.UnreachableError{Err: plain}
	}
	return plain
}

// rules are what an ACL policy must have, in HCL.
func rules(prefix string) string {
	return fmt.Sprintf(`key_prefix %q { policy = "write" } session_prefix "" { policy = "write" } node %q { policy = "write" }`,
		prefix, sessionNode)
}

func policyFix(prefix string) string { return "give the token a policy with " + rules(prefix) }

// refusals are messages that Consul sends only before a request enters the Raft log.
// A lost leadership, for example, is not among them.
var refusals = []struct {
	message   string
	statuses  []int // a proxy's text can contain the same words
	temporary bool
	problem   Problem
}{
	{"ACL not found", []int{403, 500}, false, ProblemToken},
	{permissionDenied, []int{403}, false, ProblemPermission},
	{"token does not exist", []int{403, 500}, false, ProblemToken},
	{"No path to datacenter", []int{500}, false, ProblemDatacenter},
	{"Invalid Session TTL", []int{500}, false, ProblemSession},
	{"invalid key name", []int{400, 500}, false, ProblemKeyName},
	{"No cluster leader", []int{500}, true, ProblemNoLeader},
	{"rate limit exceeded", []int{429, 500, 503}, true, ProblemBusy},
	{"HTTP request to an HTTPS server", []int{400}, false, ProblemTLS},
}

const (
	keyNameCause = `Consul 1.21.5 rejects ":" in key names`
	keyNameFix   = "upgrade the agents to Consul 1.22.0 or later"
)

const connectionLimitHint = "this host may be over the agent's limits.http_max_conns_per_client, 200 by default"

// Parts of Consul's error messages.
const (
	lockDelayed      = "due to lock delay"
	permissionDenied = "Permission denied"
)

// classify names the cause of a failed request, and marks it if it had no effect.
func (b *Backend) classify(ctx context.Context, err error) error {
	if err == nil || storeerr.HadNoEffect(err) {
		return err
	}
	if ctx.Err() != nil {
		return noResponse(ctx)
	}
	status, isStatus := errors.AsType[api.StatusError](err)
	if isStatus {
		err = status
	}
	text := err.Error()
	for _, r := range refusals {
		if !strings.Contains(text, r.message) || isStatus && !slices.Contains(r.statuses, status.Code) {
			continue
		}
		switch {
		case r.temporary:
			return storeerr.NotApplied(&ServerError{Problem: r.problem, Err: err})
		case r.problem == ProblemPermission:
			return problem(r.problem, err, "the token needs %s", rules(b.opts.Prefix))
		case r.problem == ProblemKeyName:
			return problem(r.problem, err, "%s; %s", keyNameCause, keyNameFix)
		case r.problem == ProblemSession:
			return problem(r.problem, err, "Options.MinSessionTTL and WaiterTTL must be at least session_ttl_min of the servers")
		}
		return problem(r.problem, err, "")
	}
	if isStatus {
		return b.byStatus(responseError{status})
	}
	return b.byTransport(err)
}

// responseError shortens a response that may be a proxy's web page.
type responseError struct{ api.StatusError }

func (e responseError) Error() string { return httpreply.Describe(e.Code, e.Body) }
func (e responseError) Unwrap() error { return e.StatusError }

// byStatus classifies a response that Consul or a proxy may have sent. A proxy can
// fail a request after forwarding it, so few statuses prove that it had no effect.
func (b *Backend) byStatus(err responseError) error {
	switch {
	case err.Code == http.StatusTooManyRequests:
		return storeerr.NotApplied(&ServerError{Problem: ProblemBusy, Detail: connectionLimitHint + ", or over a proxy's limit", Err: err})
	case err.Code == http.StatusUnauthorized, err.Code == http.StatusForbidden, err.Code == http.StatusProxyAuthRequired:
		return problem(ProblemToken, err, "the agent or a proxy refuses this client")
	case err.Code == http.StatusRequestEntityTooLarge:
		return storeerr.Refused(fmt.Errorf("consullock: the request is too large for the agent or a proxy: %w", err))
	case err.Code == http.StatusInternalServerError:
		return fmt.Errorf("consullock: Consul or a proxy failed: %w", err)
	case err.Code < http.StatusInternalServerError && !b.identified.Load():
		return problem(ProblemNotConsul, err, "the server is a proxy or has no Consul HTTP API")
	}
	return &driver.UnreachableError{Err: fmt.Errorf("consullock: a proxy or another server responded instead of Consul: %w", err)}
}

// byTransport classifies a connection failure.
func (b *Backend) byTransport(err error) error {
	var record tls.RecordHeaderError
	var verification *tls.CertificateVerificationError
	var authority x509.UnknownAuthorityError
	var alert tls.AlertError
	text := err.Error()
	op, isOp := errors.AsType[*net.OpError](err)
	switch {
	case errors.As(err, &verification), errors.As(err, &authority), strings.Contains(text, "server gave HTTP response to HTTPS client"),
		isOp && op.Op == "remote error" && strings.Contains(op.Error(), "certificate"): // only a handshake ends with such an alert
		return problem(ProblemTLS, err, "")
	case isOp && op.Op == "dial", strings.Contains(text, "TLS handshake"):
		// There was no connection to send it on.
		if closedByPeer(err) {
			err = fmt.Errorf("%w (%s)", err, connectionLimitHint)
		}
		return fmt.Errorf("%w: consullock: %w", driver.ErrNotApplied, err)
	case b.identified.Load():
		// The agent is Consul, so the response was damaged and the request may have applied.
	case errors.As(err, &record), errors.As(err, &alert), strings.Contains(text, "remote error: tls:"):
		return problem(ProblemTLS, err, "")
	case strings.Contains(text, "malformed HTTP"), syntaxError(err):
		return problem(ProblemNotConsul, err, "")
	}
	if body, ok := strings.CutPrefix(text, "Failed request: "); ok { // the client's Txn method drops the status
		return fmt.Errorf("consullock: Consul or a proxy failed: %s", httpreply.Excerpt(body))
	}
	if syntaxError(err) {
		return fmt.Errorf("consullock: the response is not Consul's JSON, and may come from a proxy: %w", err)
	}
	if closedByPeer(err) {
		return &driver.UnreachableError{Err: fmt.Errorf("consullock: %w (if the agent is running, %s)", err, connectionLimitHint)}
	}
	return fmt.Errorf("consullock: %w", err)
}

// closedByPeer reports whether the agent closed the connection. At its connection
// limit it does so without reading the request, and the 429 response is often lost.
// With TLS, it can also break off within a record.
// net/http does not export its errors for a connection that closes before use.
func closedByPeer(err error) bool {
	return connerr.ClosedByPeer(err) || strings.Contains(err.Error(), "tls: bad record MAC") ||
		strings.Contains(err.Error(), "server closed idle connection") || strings.Contains(err.Error(), "readLoopPeekFailLocked")
}

// syntaxError says whether an answer was no JSON, rather than cut short.
func syntaxError(err error) bool {
	syntax, ok := errors.AsType[*json.SyntaxError](err)
	return ok && !strings.Contains(syntax.Error(), "unexpected end") || errors.As(err, new(*json.UnmarshalTypeError))
}

// is says whether err is a ServerError of this problem.
func is(err error, p Problem) bool {
	e, ok := errors.AsType[*ServerError](err)
	return ok && e.Problem == p
}
