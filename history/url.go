package history

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/urltext"
)

// Access says what a journal is opened for.
type Access int

const (
	// ReadOnly creates and changes nothing. It fails with [ErrNoJournal] if there is no journal.
	ReadOnly Access = iota
	// ReadWrite creates the journal if needed.
	ReadWrite
)

// Location is the parsed URL of a journal.
type Location struct {
	// Name is the kind of journal, "sqlite", "postgres" or "mysql".
	Name string
	// File is the path of a journal that has no server.
	File string
	// Addrs are the servers, each a host:port or the path of a Unix socket.
	Addrs []string
	// Rate is how many short, released holds a recorder lists per second. Zero means [DefaultRate].
	Rate int
	// Open opens the journal. The context bounds only this call.
	Open func(ctx context.Context, access Access) (Journal, error)
	// Schema creates the tables in advance, and grants their use. It is nil for a file.
	Schema dlmurl.Schema
}

// String names the journal, without credentials.
func (l *Location) String() string {
	return (&dlmurl.Store{Name: l.Name, File: l.File, Addrs: l.Addrs}).String()
}

// Parser parses the URLs of one kind of journal. It must not use the network, and its
// errors must not contain secrets.
type Parser func(url string, env dlmurl.Env) (*Location, error)

var (
	parsersMu sync.RWMutex
	parsers   = map[string]Parser{}
)

// Register makes a kind of journal available under the given schemes. Call it from an
// init function. It panics if parse is nil or a scheme is already registered.
func Register(parse Parser, schemes ...string) {
	parsersMu.Lock()
	defer parsersMu.Unlock()
	for _, scheme := range schemes {
		scheme = strings.ToLower(scheme)
		if parse == nil || parsers[scheme] != nil {
			panic("history: nil or duplicate parser for scheme " + scheme)
		}
		parsers[scheme] = parse
	}
}

// Parse validates a journal's URL or path, in the forms that [dlmurl.Parse] takes. It does
// not open the journal. A nil env means the process environment. Errors match [dlm.ErrInvalid].
func Parse(url string, env dlmurl.Env) (*Location, error) {
	if env == nil {
		env = os.LookupEnv
	}
	scheme, url, err := urltext.Normalize(url, env)
	if err != nil && !errors.Is(err, urltext.ErrNoScheme) {
		return nil, invalidError{err}
	}
	parsersMu.RLock()
	parse := parsers[scheme]
	parsersMu.RUnlock()
	if parse == nil {
		return nil, invalidError{unknownScheme(scheme)}
	}
	loc, err := parse(url, env)
	if err != nil {
		return nil, invalidError{err}
	}
	return loc, nil
}

func unknownScheme(scheme string) error {
	const missing = "this program was built without %s:// journals; import github.com/go-dlm/dlm/history/%s"
	switch scheme {
	case "sqlite":
		return fmt.Errorf(missing, scheme, "sqlitejournal")
	case "postgres", "postgresql":
		return fmt.Errorf(missing, scheme, "pgjournal")
	case "mysql", "mariadb":
		return fmt.Errorf(missing, scheme, "mysqljournal")
	}
	return errors.New("a journal is a SQLite file or a PostgreSQL or MySQL database; write sqlite:///PATH, postgres://HOST/DATABASE or mysql://HOST/DATABASE")
}

// invalidError matches dlm.ErrInvalid without adding to the message.
type invalidError struct{ error }

func (e invalidError) Unwrap() []error { return []error{e.error, dlm.ErrInvalid} }

// OpenReader opens the journal at a URL for queries; see [ReadOnly].
func OpenReader(ctx context.Context, url string) (Journal, error) {
	loc, err := Parse(url, nil)
	if err != nil {
		return nil, err
	}
	return loc.Open(ctx, ReadOnly)
}

// Open returns a recorder for the journal at a URL. It fails only if the URL is invalid.
func Open(url string, opts *Options) (*Recorder, error) {
	loc, err := Parse(url, nil)
	if err != nil {
		return nil, err
	}
	return NewRecorder(loc, opts), nil
}
