package fence

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/go-dlm/dlm"
)

// The HTTP headers of requests and responses.
const (
	// HeaderKey names the resource, percent-encoded as by [url.PathEscape]. Most
	// often it is the key of the lock.
	HeaderKey = "Dlm-Fence-Key"
	// HeaderToken is the token, in decimal digits.
	HeaderToken = "Dlm-Fence-Token"
	// HeaderHighest marks a response that rejects a stale token. Its value is the
	// highest accepted token, or 0 if that is unknown.
	HeaderHighest = "Dlm-Fence-Highest"
)

// ErrNoToken says that a request has neither of the two header fields. It
// matches [dlm.ErrInvalid], too.
var ErrNoToken = fmt.Errorf("%w: the request has no fencing token", dlm.ErrInvalid)

// SetHeader adds the resource and the token to a request's header. If either is
// invalid, the header is unchanged and the error matches [dlm.ErrInvalid].
func SetHeader(h http.Header, resource string, token int64) error {
	if err := Validate(resource, token); err != nil {
		return err
	}
	h.Set(HeaderKey, url.PathEscape(resource))
	h.Set(HeaderToken, strconv.FormatInt(token, 10))
	return nil
}

// ReadHeader returns the resource and the token in a request's header. If both
// are absent, the error is [ErrNoToken]. If one is absent, repeated or malformed,
// the error matches [dlm.ErrInvalid].
//
// Use it in a server whose data is in a database: pass both values to the
// database's guard, and respond to a rejection with [WriteError]. The client
// chooses the resource, so verify that it is the one the request modifies.
func ReadHeader(h http.Header) (resource string, token int64, err error) {
	keys, tokens := h.Values(HeaderKey), h.Values(HeaderToken)
	if len(keys) == 0 && len(tokens) == 0 {
		return "", 0, ErrNoToken
	}
	if len(keys) != 1 || len(tokens) != 1 {
		return "", 0, invalidf("header has %d %s and %d %s, must have one of each", len(keys), HeaderKey, len(tokens), HeaderToken)
	}
	if resource, err = url.PathUnescape(keys[0]); err != nil {
		return "", 0, invalidf("%s: %v", HeaderKey, err)
	}
	if token, err = parseToken(tokens[0]); err != nil {
		return "", 0, invalidf("%s: %v", HeaderToken, err)
	}
	if err := Validate(resource, token); err != nil {
		return "", 0, err
	}
	return resource, token, nil
}

// parseToken reads a token, or 0, that is written in the one way in which tokens
// are written.
func parseToken(text string) (int64, error) {
	token, err := strconv.ParseInt(text, 10, 64)
	if err != nil || token < 0 || strconv.FormatInt(token, 10) != text {
		return 0, fmt.Errorf("%.30q is not a decimal number", text)
	}
	return token, nil
}

// HandlerOptions are options of [Handler].
type HandlerOptions struct {
	// Resource returns the name of the resource that a request modifies, for
	// example from its path. A request whose header names another one gets status
	// 400. By default the header is trusted, so a client can bypass the guard by
	// naming a different resource.
	Resource func(*http.Request) string
}

// Handler returns middleware that calls next inside [Guard.Do], so requests for
// one resource run one at a time. It checks requests of every method; wrap only
// the handlers that write. Rejected requests get one of these responses:
//
//   - 412 Precondition Failed, with [HeaderHighest]: the token is stale.
//   - 428 Precondition Required: there is no token.
//   - 400 Bad Request: a header is malformed or names the wrong resource.
//   - 503 Service Unavailable: the guard failed, for example because the
//     request's context ended while it waited.
//
// Work that continues after next returns is not guarded. If the guard cancels a
// request for a higher token, as [*Memory] does, reading its body and writing its
// response fail, so that a paused client cannot keep the resource. A Memory guard is
// correct only for a single server with its data in memory; otherwise use [ReadHeader].
//
// If the guard fails after next has returned, the outcome is unknown and the
// connection is aborted. Handler panics if guard or next is nil. Nil options mean
// the defaults.
func Handler(guard Guard, next http.Handler, opts *HandlerOptions) http.Handler {
	if guard == nil || next == nil {
		panic("fence: Handler: guard or handler is nil")
	}
	h := &handler{guard: guard, next: next}
	if opts != nil {
		h.resource = opts.Resource
	}
	return h
}

type handler struct {
	guard    Guard
	next     http.Handler
	resource func(*http.Request) string
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	resource, token, err := ReadHeader(r.Header)
	if err == nil && h.resource != nil {
		if want := h.resource(r); want != resource {
			err = invalidf("the request is about %q, but its %s is %q", want, HeaderKey, resource)
		}
	}
	if err != nil {
		WriteError(w, err)
		return
	}
	served := false
	err = h.guard.Do(r.Context(), resource, token, func(ctx context.Context) error {
		served = true
		defer abortWhenStale(ctx, w)()
		h.next.ServeHTTP(w, r.WithContext(ctx))
		return nil
	})
	switch {
	case err == nil:
	case served:
		panic(http.ErrAbortHandler)
	default:
		WriteError(w, err)
	}
}

// abortWhenStale fails the reads and writes of a request when a higher token cancels
// ctx. The handler must call stop before it returns.
func abortWhenStale(ctx context.Context, w http.ResponseWriter) (stop func()) {
	done := make(chan struct{})
	prevent := context.AfterFunc(ctx, func() {
		defer close(done)
		if !errors.Is(context.Cause(ctx), ErrStale) {
			return
		}
		// If w has no deadlines, the next holder's wait still ends after MaxWait.
		control, past := http.NewResponseController(w), time.Unix(1, 0)
		_ = control.SetWriteDeadline(past)
		_ = control.SetReadDeadline(past)
	})
	return func() {
		if !prevent() {
			<-done
		}
	}
}

// WriteError responds to a rejected request with the status that [Handler] uses
// for err, which must not be nil. The text of an internal error is not sent.
func WriteError(w http.ResponseWriter, err error) {
	var stale *StaleError
	switch {
	case errors.As(err, &stale):
		w.Header().Set(HeaderKey, url.PathEscape(stale.Resource))
		w.Header().Set(HeaderToken, strconv.FormatInt(stale.Token, 10))
		w.Header().Set(HeaderHighest, strconv.FormatInt(stale.Highest, 10))
		http.Error(w, stale.Error(), http.StatusPreconditionFailed)
	case errors.Is(err, ErrNoToken):
		http.Error(w, err.Error(), http.StatusPreconditionRequired)
	case errors.Is(err, dlm.ErrInvalid):
		http.Error(w, err.Error(), http.StatusBadRequest)
	default:
		http.Error(w, "dlm: the fencing token could not be checked", http.StatusServiceUnavailable)
	}
}

// ResponseError returns a [*StaleError] if resp rejects a stale token, and nil for
// every other response, including other failures. It does not read the body.
func ResponseError(resp *http.Response) error {
	if resp == nil || resp.StatusCode != http.StatusPreconditionFailed {
		return nil
	}
	// Others use this status, too, for conditions of their own.
	highest, err := parseToken(resp.Header.Get(HeaderHighest))
	if err != nil {
		return nil
	}
	resource, token, err := ReadHeader(resp.Header)
	if err != nil {
		return nil
	}
	return &StaleError{Resource: resource, Token: token, Highest: highest}
}

// Transport adds the key and token of the lock in a request's context (see
// [dlm.LockFromContext]) to its headers. A rejection is an ordinary response;
// detect it with [ResponseError]. The zero value is ready to use, and is safe for
// concurrent use.
//
// A request is sent unchanged if its context has no exclusive lock, or if it
// already has one of the headers. If the lock has ended, the request fails with
// [dlm.Lock.Err] and is not sent. The lock can also end while it is in flight.
//
// Only the context's innermost lock is used. The headers are also sent after a
// redirect to another host. Do not use the context of a semaphore permit:
// Transport cannot distinguish it from an exclusive lock.
type Transport struct {
	// Base sends the requests. Defaults to [http.DefaultTransport].
	Base http.RoundTripper
}

var _ http.RoundTripper = (*Transport)(nil)

// RoundTrip implements [http.RoundTripper].
func (t *Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	base := t.Base
	if base == nil {
		base = http.DefaultTransport
	}
	lock := dlm.LockFromContext(r.Context())
	if lock == nil || lock.Mode != dlm.Exclusive || r.Header.Values(HeaderKey) != nil || r.Header.Values(HeaderToken) != nil {
		return base.RoundTrip(r)
	}
	err := lock.Err()
	if err == nil {
		r = r.Clone(r.Context())
		if r.Header == nil {
			r.Header = make(http.Header)
		}
		err = SetHeader(r.Header, lock.Key, lock.Token)
	}
	if err != nil {
		return nil, errors.Join(err, closeBody(r.Body))
	}
	return base.RoundTrip(r)
}

// CloseIdleConnections closes the idle connections of Base, if it supports that.
func (t *Transport) CloseIdleConnections() {
	if base, ok := t.Base.(interface{ CloseIdleConnections() }); ok {
		base.CloseIdleConnections()
	} else if t.Base == nil {
		http.DefaultTransport.(*http.Transport).CloseIdleConnections()
	}
}

// closeBody closes the body of a request that is not sent.
func closeBody(body io.ReadCloser) error {
	if body == nil {
		return nil
	}
	return body.Close()
}
