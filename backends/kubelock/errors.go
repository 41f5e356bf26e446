package kubelock

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"unicode"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/backend/httpreply"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

const pkg storeerr.Package = "kubelock"

// Problem classifies a [ServerError].
type Problem string

// The problems that a [ServerError] can have.
const (
	// ProblemAuthentication: the credentials are refused, or their plugin failed.
	ProblemAuthentication Problem = "authentication"
	// ProblemPermission: the client lacks a verb on Leases.
	ProblemPermission Problem = "permission"
	// ProblemNamespace: the namespace does not exist, or is being deleted.
	ProblemNamespace Problem = "namespace"
	// ProblemQuota: a ResourceQuota allows no more Leases.
	ProblemQuota Problem = "quota"
	// ProblemRejected: an admission policy, a webhook or a size limit rejects the request.
	ProblemRejected Problem = "request rejected"
	// ProblemTLS: a certificate is not trusted, or the server does not speak TLS.
	ProblemTLS Problem = "TLS"
	// ProblemThrottled: the server is overloaded, and asks the client to wait.
	ProblemThrottled Problem = "throttled"
	// ProblemForeign: a key's Lease has no lock record, or waits for a finalizer to be deleted.
	ProblemForeign Problem = "foreign Lease"
)

// ServerError reports a failure caused by the cluster's state or configuration. It
// is inside a [driver.RefusedError] if an operator must fix the problem, and
// matches [driver.ErrNotApplied] if a retry may succeed. The request had no effect.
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

func refused(p Problem, err error, format string, args ...any) error {
	return storeerr.Refused(&ServerError{Problem: p, Detail: fmt.Sprintf(format, args...), Err: err})
}

var (
	errNoLease        = fmt.Errorf("the Lease does not exist: %w", cas.ErrConflict)
	errTransportHangs = errors.New("kubelock: earlier requests hang inside the HTTP client; if the kubeconfig has a credential plugin, end its process")
	errRecordChanged  = errors.New("kubelock: the API server stored another record than it was sent; exempt dlm's Leases from mutating webhooks")
)

// status is the API server's description of a failure.
type status struct {
	typeMeta
	Code            int
	Reason, Message string
	Details         struct{ Kind string } // the resource that the failure is about
}

func (s *status) Error() string {
	return fmt.Sprintf("HTTP %d: %.600s", s.Code, strings.Join(strings.FieldsFunc(s.Message, notGraphic), " "))
}

func notGraphic(r rune) bool { return !unicode.IsGraphic(r) }

// rejection returns the error for a response that is not a success.
func (c *client) rejection(ctx context.Context, resp *http.Response) error {
	code, body, s := resp.StatusCode, httpreply.Body(resp), new(status)
	if code == http.StatusTooManyRequests { // the API server's own has no Status either
		detail := fmt.Sprintf("the API server or a proxy is overloaded, and asks for a pause of %v", max(retryAfter(resp), 0))
		return storeerr.NotApplied(&ServerError{Problem: ProblemThrottled, Detail: detail, Err: errors.New(httpreply.Describe(code, body))})
	}
	if json.Unmarshal([]byte(body), s) != nil || s.Kind != "Status" || s.Code != code {
		return proxyError(code, body)
	}
	// The server names the resource, but the kind if a deletion's precondition fails.
	aboutLease, forbidden := s.Details.Kind == "leases" || s.Details.Kind == "Lease", code == http.StatusForbidden
	switch {
	case code == http.StatusNotFound && aboutLease:
		return errNoLease
	case code == http.StatusConflict && aboutLease:
		return cas.ErrConflict
	case code == http.StatusNotFound && s.Details.Kind == "namespaces":
		return refused(ProblemNamespace, s, "create it with \"kubectl create namespace %s\", or use another", c.namespace)
	case code == http.StatusNotFound:
		return refused(ProblemRejected, s, "the server has no Lease API at this path; check its URL")
	case code == http.StatusUnauthorized:
		return refused(ProblemAuthentication, s, "the API server does not accept the credentials; renew the token or the client certificate")
	case forbidden && strings.Contains(s.Message, "being terminated"):
		return refused(ProblemNamespace, s, "%s is being deleted; create it again, or use another", c.namespace)
	case forbidden && strings.Contains(s.Message, " quota: "):
		return refused(ProblemQuota, fmt.Errorf("%w: %w", cas.ErrFull, s),
			"raise count/leases.%s in the ResourceQuota of namespace %s", group, c.namespace)
	case forbidden && strings.Contains(s.Message, " cannot "):
		if c.starting(ctx) {
			detail := "the API server is not ready, and may not know its Roles yet; if this lasts, " + roleFix(c.namespace)
			return storeerr.NotApplied(&ServerError{Problem: ProblemPermission, Detail: detail, Err: s})
		}
		return refused(ProblemPermission, s, "%s", roleFix(c.namespace))
	case code == http.StatusConflict, code == http.StatusGone: // a quota's own conflict; an expired listing
		return storeerr.NotApplied(fmt.Errorf("kubelock: %w", s))
	case code/100 == 4 && code != http.StatusRequestTimeout:
		return refused(ProblemRejected, s, "check the cluster's admission policies and webhooks for Leases")
	}
	return fmt.Errorf("kubelock: the API server failed: %w", s)
}

// starting reports whether the API server fails its readiness check. Until it has loaded
// its Roles, it forbids that too.
func (c *client) starting(ctx context.Context) bool {
	resp, err := c.send(ctx, request{http.MethodGet, "/readyz", nil})
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	return resp.StatusCode == http.StatusForbidden || resp.StatusCode == http.StatusInternalServerError
}

func roleFix(namespace string) string {
	return fmt.Sprintf("bind the client to a Role with the verbs %s on leases.%s in namespace %s", strings.Join(verbs, ", "), group, namespace)
}

// proxyError describes a response that is not the API server's. A proxy can fail a
// request after forwarding it, so few statuses prove that it had no effect.
func proxyError(code int, body string) error {
	err := errors.New(httpreply.Describe(code, body))
	switch code {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusProxyAuthRequired:
		return refused(ProblemAuthentication, err, "a proxy refuses this client")
	case http.StatusRequestEntityTooLarge:
		return refused(ProblemRejected, err, "the request is too large for a proxy")
	}
	return &driver.UnreachableError{Err: fmt.Errorf("kubelock: a proxy or another server responded instead of the API server: %w", err)}
}

// transportError classifies a request that got no complete response.
func transportError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return fmt.Errorf("kubelock: no response from the API server: %w", contextError(ctx))
	}
	if wrapper, ok := errors.AsType[*url.Error](err); ok {
		err = wrapper.Err // the URL is long, and says nothing
	}
	err = storeerr.MarkDeadline(ctx, err)
	op, isOp := errors.AsType[*net.OpError](err)
	switch {
	case strings.HasPrefix(err.Error(), "getting credentials: "): // client-go has no type for it
		return refused(ProblemAuthentication, err, "the kubeconfig's credential plugin failed")
	case errors.As(err, new(*tls.CertificateVerificationError)), errors.Is(err, http.ErrSchemeMismatch),
		isOp && op.Op == "remote error" && strings.Contains(op.Error(), "certificate"): // only a handshake ends with such an alert
		return refused(ProblemTLS, err, "check the server's URL, the cluster's CA and the client certificate")
	case isOp && (op.Op == "dial" || op.Op == "proxyconnect"):
		return storeerr.NotApplied(fmt.Errorf("kubelock: %w", err))
	}
	return &driver.UnreachableError{Err: fmt.Errorf("kubelock: %w", err)}
}

// contextError reports a timeout as one, also if the engine has passed it on by cancelling.
func contextError(ctx context.Context) error {
	if errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}
	return ctx.Err()
}
