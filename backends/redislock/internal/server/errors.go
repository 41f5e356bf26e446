package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/connerr"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Package prefixes the errors of both backends.
const Package storeerr.Package = "redislock"

// The values of redislock.Problem.
const (
	ProblemAuth            = "authentication"
	ProblemPermission      = "permission"
	ProblemDatabase        = "database"
	ProblemTLS             = "TLS"
	ProblemNotRedis        = "not Redis"
	ProblemTooOld          = "too old"
	ProblemReplica         = "replica"
	ProblemCluster         = "cluster"
	ProblemMemory          = "out of memory"
	ProblemForeign         = "foreign key"
	ProblemSameServer      = "same server twice"
	ProblemAcknowledgement = "not acknowledged"
	ProblemFailover        = "failover"
)

// Error is the internal form of redislock.ServerError.
type Error struct {
	Problem, Detail string
	Err             error
}

// PublicError converts an Error to a redislock.ServerError. Package redislock sets it
// during initialization, because this package cannot import that type.
var PublicError = func(e *Error) error { return e.Err }

func (e *Error) Error() string { return Package.Message(e.Problem, e.Detail, e.Err) }

// Unwrap returns the public form, which wraps Err.
func (e *Error) Unwrap() error { return PublicError(e) }

// Permanent returns an [Error] that a retry would repeat.
func Permanent(problem string, cause error, detail string) error {
	return storeerr.Refused(&Error{Problem: problem, Detail: detail, Err: cause})
}

// ProblemOf returns the problem of an [Error], or "".
func ProblemOf(err error) string {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Problem
	}
	return ""
}

// ErrNoResponse matches the errors of [NoResponse].
var ErrNoResponse = errors.New("no response")

// endedWith reports whether err results from the end of ctx, or from its deadline.
func endedWith(ctx context.Context, err error) bool {
	return err != nil && (errors.Is(err, ctx.Err()) || storeerr.HitDeadline(ctx, err))
}

// NoResponse is the error of a wait for a server that ended with its context.
func NoResponse(ctx context.Context) error {
	err := fmt.Errorf("%w: %w", ErrNoResponse, cmp.Or(ctx.Err(), context.DeadlineExceeded))
	if errors.Is(err, context.DeadlineExceeded) {
		return &driver.UnreachableError{Err: err}
	}
	return err
}

// scriptError is a server error that a script caught and returned as text.
type scriptError string

func (e scriptError) Error() string { return string(e) }

func (scriptError) RedisError() {}

// ErrorText returns the server's error message, if err has one.
func ErrorText(err error) (string, bool) {
	e, ok := errors.AsType[redis.Error](err)
	if !ok || errors.Is(err, redis.Nil) {
		return "", false
	}
	return strings.TrimPrefix(e.Error(), "ERR "), true
}

// HasCode reports whether the server's error message starts with one of the codes.
func HasCode(err error, codes ...string) bool {
	text, _ := ErrorText(err)
	return startsWith(text, codes...)
}

func startsWith(text string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(text, prefix) })
}

func contains(text string, parts ...string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(text, part) })
}

// isForbidden reports whether a command is denied by an ACL or a proxy, or was renamed.
func isForbidden(err error) bool {
	return HasCode(err, "NOPERM", "unknown command", "unsupported command")
}

// Classify names the problem behind a client's error, and marks the error if the
// request certainly had no effect.
func Classify(err error) error {
	if storeerr.HadNoEffect(err) {
		return err
	}
	if fromSentinels(err) && HasCode(err, "NOAUTH", "WRONGPASS", "AUTH", "invalid password") {
		return Permanent(ProblemAuth, fmt.Errorf("%s: %w", fixSentinelAuth, firstReply(err)), "")
	}
	if text, ok := ErrorText(err); ok {
		return classifyRefusal(err, text)
	}
	wrapped := fmt.Errorf("redislock: %w", err)
	switch {
	case errors.Is(err, redis.ErrClosed):
		return fmt.Errorf("%w: %w", driver.ErrClosed, err)
	case isTLSMismatch(err):
		return Permanent(ProblemTLS, err, "")
	case contains(err.Error(), "redis: can't parse", "redis: invalid reply"):
		return Permanent(ProblemNotRedis, err, "")
	case fromSentinels(err):
		return storeerr.NotApplied(&driver.UnreachableError{Err: wrapped})
	}
	if connerr.ClosedByPeer(err) {
		// The server says why, but go-redis takes that for the refusal of HELLO and goes on.
		wrapped = fmt.Errorf("%w (if the server is running, it may have reached maxclients)", wrapped)
	}
	if NotConnected(err) {
		return storeerr.NotApplied(wrapped)
	}
	return wrapped
}

const fixSentinelAuth = "the Sentinels have their own credentials; check sentinel_password and sentinel_user in the URL, " +
	"DLM_REDIS_SENTINEL_PASSWORD, or SentinelPassword in redis.FailoverOptions"

// fromSentinels reports whether no Sentinel has named the primary.
func fromSentinels(err error) bool { return contains(err.Error(), "all sentinels") }

// firstReply returns the first of the Sentinels' error replies.
func firstReply(err error) error {
	reply, _ := errors.AsType[redis.Error](err)
	return reply
}

// scriptLocation precedes the cause in an error from inside a script.
var scriptLocation = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^(?:Error running script .*)?@?user_script: ?\d+: -?(?:ERR )?`)
})

func classifyRefusal(err error, message string) error {
	wrapped := fmt.Errorf("redislock: %w", err)
	switch text := scriptLocation().ReplaceAllString(message, ""); {
	case startsWith(text, "max number of clients"):
		return storeerr.NotApplied(fmt.Errorf("%w; raise the server's maxclients, or close other connections", wrapped))
	case startsWith(text, "NOSCRIPT", "LOADING", "NOREPLICAS", "MISCONF", "BUSY "),
		startsWith(text, "CLUSTERDOWN", "MASTERDOWN", "TRYAGAIN", "MOVED", "ASK"):
		return storeerr.NotApplied(wrapped)
	case startsWith(text, "READONLY"):
		return storeerr.NotApplied(&Error{Problem: ProblemReplica, Err: err})
	case startsWith(text, "OOM"):
		return storeerr.NotApplied(&Error{Problem: ProblemMemory, Err: err})
	case startsWith(text, "CROSSSLOT"):
		return storeerr.Invalid(wrapped)
	case startsWith(text, "NOAUTH", "WRONGPASS", "AUTH", "invalid password", "Client sent AUTH", "Protocol error: unauthenticated"):
		return Permanent(ProblemAuth, err, "")
	case startsWith(text, "DB index is out of range", "invalid DB index", "SELECT is not allowed"):
		return Permanent(ProblemDatabase, err, "")
	case startsWith(text, "unknown command"):
		return Permanent(ProblemNotRedis, err, "")
	case startsWith(text, "NOPERM", "ACL failure in script"), contains(text, "can't run this command", "can't access"):
		return Permanent(ProblemPermission, err, "")
	case startsWith(text, "WRONGTYPE"), contains(text, "Bad data format", "Missing bytes in input"),
		contains(message, "user_script") && contains(text, "attempt to"):
		return Permanent(ProblemForeign, err, "the key holds a newer dlm format or other data; upgrade dlm or use another prefix")
	case contains(text, "not allowed after non deterministic"):
		return Permanent(ProblemTooOld, err, "")
	}
	return wrapped
}

// NotConnected reports whether the client had no connection, and so sent nothing.
func NotConnected(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial" || isPoolError(err)
}

// IsTimeout reports whether err is a network timeout.
func IsTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}

func isPoolError(err error) bool {
	return errors.Is(err, redis.ErrPoolTimeout) || errors.Is(err, redis.ErrPoolExhausted)
}

func isTLSMismatch(err error) bool {
	const alertReadAsReply = `"\x15\x03`
	return errors.As(err, new(tls.RecordHeaderError)) || errors.As(err, new(tls.AlertError)) ||
		isUntrusted(err) || contains(err.Error(), alertReadAsReply, "remote error: tls: ")
}

// isUntrusted reports whether the server's certificate was rejected, before anything was sent.
func isUntrusted(err error) bool {
	return errors.As(err, new(*tls.CertificateVerificationError)) || errors.As(err, new(x509.HostnameError))
}
