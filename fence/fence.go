// Package fence checks fencing tokens at the resource that a lock protects.
//
// A process can pause for longer than its lease, and then write while another
// process holds the lock. Only the resource can reject that write. Each lock has
// a [dlm.Lock.Token] that is higher than those of all earlier locks on its key.
// The holder sends the token with each write. A guard at the resource records
// the highest token and rejects lower ones, atomically with the write.
//
// Choose the guard by where the data is:
//
//   - A SQL database: [SQL], or package [github.com/go-dlm/dlm/fence/pgxfence] with pgx.
//   - Redis: package [github.com/go-dlm/dlm/fence/redisfence].
//   - A file: [WriteFile].
//   - This process: [Memory].
//   - Behind an HTTP server: [Transport] in the client, and [Handler] or
//     [ReadHeader] in the server.
//
// # Which tokens are accepted
//
// A guard accepts a token that is not lower than the highest it has accepted for
// the resource. A holder can therefore write any number of times, until a later
// holder's token is accepted. From then on it is always rejected.
//
// The guard learns of a later holder only at that holder's first check. Until
// then, the earlier holder can still write. So read the data only after your own
// token has been accepted, or you can miss such a write.
//
// An accepted token stays recorded even if the write fails, unless both are in a
// transaction that is rolled back.
//
// # Paused holders
//
// A holder can also pause in the middle of a guarded write, and the next holder
// must wait for that write. A higher token proves that the earlier lock has ended.
// After a grace period of 5s, the PostgreSQL guards therefore end the stale
// transaction, [Memory] cancels the stale function's context, and [Handler] aborts
// its request. Every guard gives up with [ErrBlocked] after 30s. [SQLOptions] and
// [MemoryOptions] can change these times. A Redis script cannot be paused by its client.
//
// # Limits
//
//   - The check and the write must be atomic, because a process can pause between
//     them. That is why no guard has a check outside a transaction.
//   - Writes with the same token are not ordered. A holder that writes from
//     several goroutines, or retries after a lost response, must order its writes.
//   - Writes that bypass the guard are not checked.
//   - Tokens are not authenticated. A made-up token such as 2^53-1 locks out all
//     holders permanently, so accept tokens only from trusted writers.
//   - A guard that has lost a resource's record accepts any token. Do not expire
//     records, or restore them from a backup without the data.
//   - Tokens of different keys or lock stores are not comparable. Always guard a
//     resource with the same key in the same store. To move to another store,
//     whose tokens may be lower, delete the records while no lock is held.
//   - Use exclusive locks only. Read locks and semaphore permits are held
//     concurrently with different tokens, and a guard rejects all but the newest.
//   - The token 0 is invalid.
//
// On some stores a failover can reset the tokens; see docs/GUARANTEES.md in the
// repository.
package fence

import (
	"context"
	"errors"
	"fmt"
	"unicode/utf8"

	"github.com/go-dlm/dlm"
)

// Bounds on arguments.
const (
	// MaxResourceLen is the greatest length of a resource's name in bytes, the
	// same as that of a lock's key.
	MaxResourceLen = dlm.MaxKeyLen
	// MaxToken is the highest token: what a floating-point number holds exactly.
	MaxToken int64 = 1<<53 - 1
)

// ErrStale reports that a higher token has already been accepted, so the caller
// has lost its lock. Nothing was written, and a retry will not help. A
// [*StaleError] has the details.
var ErrStale = errors.New("dlm: stale fencing token")

// StaleError says which token was refused. It matches [ErrStale].
type StaleError struct {
	// Resource is what was to be written.
	Resource string
	// Token is the one that was refused.
	Token int64
	// Highest is the one that was accepted before, or 0 if it is not known.
	Highest int64
}

func (e *StaleError) Error() string {
	if e.Highest == 0 {
		return fmt.Sprintf("%v: %q has seen a higher one than %d", ErrStale, e.Resource, e.Token)
	}
	return fmt.Sprintf("%v: %q has seen %d, which is higher than %d", ErrStale, e.Resource, e.Highest, e.Token)
}

// Unwrap returns [ErrStale].
func (e *StaleError) Unwrap() error { return ErrStale }

// Guard checks a token and performs a write atomically. [*Memory] implements it.
type Guard interface {
	// Do calls fn if token is not lower than the highest accepted for the
	// resource, and returns fn's error. Other calls for the resource wait until fn
	// returns. Without calling fn, Do returns an error that matches [ErrStale] for a
	// stale token, [ErrBlocked] if it has waited too long, [dlm.ErrInvalid] for an
	// invalid argument, or the context's cause.
	//
	// If fn was called and Do returns an error other than fn's, the outcome of the
	// write is unknown.
	Do(ctx context.Context, resource string, token int64, fn func(ctx context.Context) error) error
}

// Validate returns an error that matches [dlm.ErrInvalid] unless the resource is
// a non-empty UTF-8 string of at most [MaxResourceLen] bytes, and the token lies
// between 1 and [MaxToken]. All guards call it.
func Validate(resource string, token int64) error {
	switch {
	case resource == "":
		return invalidf("resource is empty")
	case len(resource) > MaxResourceLen:
		return invalidf("resource has %d bytes, must have at most %d", len(resource), MaxResourceLen)
	case !utf8.ValidString(resource):
		return invalidf("resource is not UTF-8")
	}
	return validToken(token)
}

func validToken(token int64) error {
	switch {
	case token == 0:
		return invalidf("token is 0; pass the lock's Token")
	case token < 0 || token > MaxToken:
		return invalidf("token is %d, must be from 1 to %d", token, MaxToken)
	}
	return nil
}

func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{dlm.ErrInvalid}, args...)...)
}
