// Package dlmurl opens a lock store from a URL, the same one that the dlm
// command takes. As with database/sql, a program links only the backends it
// imports, and each backend registers its schemes:
//
//	import _ "github.com/go-dlm/dlm/backends/redislock"
//
//	m, err := dlmurl.Open(ctx, "redis://locks.internal/0", nil)
//
// docs/urls.md lists the schemes and their parameters.
package dlmurl

import (
	"context"
	"crypto/tls"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/tokenoffset"
	"github.com/go-dlm/dlm/internal/urltext"
)

// ErrFile reports that a certificate, key or secret file named by a URL or by
// the environment is unreadable or malformed.
var ErrFile = errors.New("unusable file")

// Env looks up an environment variable, like [os.LookupEnv].
type Env = func(name string) (string, bool)

// Store is a parsed URL.
type Store struct {
	// Name is the kind of store, such as "redis".
	Name string
	// Addrs are the servers, each a host:port or the path of a Unix socket.
	Addrs []string
	// File is the path of a store that has no server.
	File string
	// TLS is the client's TLS configuration, or nil for plaintext.
	TLS *tls.Config
	// NegotiatesTLS reports that the store's own protocol starts TLS. The TLS
	// field is then unused.
	NegotiatesTLS bool
	// Notes are facts about the URL that an operator should see next to the
	// results of [dlm.Manager.Check].
	Notes []driver.Finding
	// Schema is nil unless the store needs tables before its first use.
	Schema Schema
	// Open creates a client and a backend that closes it. The context bounds
	// only this call. Most clients connect on first use, so success does not
	// mean that the store is reachable.
	Open func(ctx context.Context) (driver.Backend, error)
}

// Schema sets up a store's tables. Both methods also grant the given roles the
// permissions that locks need.
type Schema interface {
	// SQL returns the statements without connecting.
	SQL(roles ...string) (string, error)
	// Apply creates or upgrades the tables. It is idempotent.
	Apply(ctx context.Context, roles ...string) error
}

// String names the store and its location, without credentials.
func (s *Store) String() string {
	if s.File != "" {
		return s.Name + " at " + s.File
	}
	return s.Name + " at " + strings.Join(s.Addrs, ",")
}

// Parser parses the URLs of one backend. It must not use the network, and its
// errors must not contain secrets.
type Parser func(url string, env Env) (*Store, error)

var (
	mu      sync.RWMutex
	parsers = map[string]Parser{}
)

// Register makes a backend available under the given schemes. Call it from an
// init function. It panics if parse is nil or a scheme is already registered.
func Register(parse Parser, schemes ...string) {
	mu.Lock()
	defer mu.Unlock()
	for _, scheme := range schemes {
		scheme = strings.ToLower(scheme)
		if parse == nil || parsers[scheme] != nil {
			panic("dlmurl: nil or duplicate parser for scheme " + scheme)
		}
		parsers[scheme] = parse
	}
}

// Schemes returns the registered schemes in sorted order.
func Schemes() []string {
	mu.RLock()
	defer mu.RUnlock()
	return slices.Sorted(maps.Keys(parsers))
}

// Parse validates a URL, a file path, a libpq key=value string or a MySQL DSN, and reads
// the certificate and secret files it names. It ignores surrounding whitespace and
// quotes, and does not connect. Errors match [dlm.ErrInvalid].
//
// A nil env means the process environment. The PG* variables always come from
// the process environment, because pgx reads them itself.
func Parse(url string, env Env) (*Store, error) {
	if env == nil {
		env = os.LookupEnv
	}
	scheme, url, err := urltext.Normalize(url, env)
	if err != nil {
		return nil, invalidError{err}
	}
	mu.RLock()
	parse := parsers[scheme]
	mu.RUnlock()
	if parse == nil {
		return nil, invalidError{unknownScheme(scheme, url)}
	}
	store, err := parse(url, env)
	if err != nil {
		return nil, invalidError{err}
	}
	store.Open = withTokenOffset(store.Open)
	return store, nil
}

type opener = func(context.Context) (driver.Backend, error)

// withTokenOffset applies the parameter token_offset, also for callers that use the backend
// without a manager.
func withTokenOffset(open opener) opener {
	return func(ctx context.Context) (driver.Backend, error) {
		backend, err := open(ctx)
		if err != nil {
			return nil, err
		}
		return tokenoffset.Apply(backend)
	}
}

// invalidError matches dlm.ErrInvalid without adding to the message.
type invalidError struct{ error }

func (e invalidError) Unwrap() []error { return []error{e.error, dlm.ErrInvalid} }

// OpenBackend parses a URL and calls [Store.Open]. Use [driver.As] to find the
// backend's optional interfaces.
func OpenBackend(ctx context.Context, url string) (driver.Backend, error) {
	store, err := Parse(url, nil)
	if err != nil {
		return nil, err
	}
	return store.Open(ctx)
}

// Open returns a manager over [OpenBackend]. Closing the manager closes the
// store's client. A nil cfg means the defaults.
func Open(ctx context.Context, url string, cfg *dlm.LockConfig) (*dlm.Manager, error) {
	backend, err := OpenBackend(ctx, url)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(backend, cfg)
}
