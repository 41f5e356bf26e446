package faulttable

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

// state is a kind of failure, with what the table expects in it.
type state struct {
	name string
	// outcome and cause are the defaults for a fault's calls and errors.
	outcome outcome
	cause   string
	// ttl is the TTL of all locks, if it is not the default.
	ttl time.Duration
	// hangs means that only a timeout ends a call.
	hangs bool
	// lasts means that the state never ends, and managers must recover in it.
	lasts bool
	// final means that the managers can never work again, and must say so at once.
	final bool
	// firstContact means that the managers of TryLock, Acquire, Get and List are
	// opened in the state.
	firstContact bool
	// costly means that all clients need much CPU time at once, as for TLS handshakes.
	costly bool
	// contends adds the cell in which two managers ask for the same keys.
	contends bool
}

// columns returns the cells of a row in this state.
func (s *state) columns() []column {
	switch {
	case s == restored:
		return restoredCells
	case s.contends:
		return append(slices.Clip(cells), column{contend, (*cell).contend})
	}
	return cells
}

const timeoutCause = `deadline exceeded|no response|timeout|timed out`

var (
	// The server accepts connections and responds to nothing.
	frozen = &state{name: "frozen", outcome: fails, cause: timeoutCause, hangs: true}
	// Open connections are silently dead, and new ones work.
	deadConnections = &state{name: "dead-connections", outcome: mayFail, cause: timeoutCause, ttl: shortTTL, hangs: true, lasts: true}
	// The application closes the client that it gave to the backend.
	clientClosed = &state{name: "client-closed", outcome: fails, cause: `(client|pool|database).* closed`, ttl: shortTTL, final: true}
	// The server refuses the client's credentials for a while.
	credentialsRefused = &state{name: "credentials-refused", outcome: fails, cause: `authentic`}
	// The server starts to require credentials, and the client has none.
	authenticationRequired = &state{name: "authentication-required", outcome: fails, cause: `authentic`}
	// A proxy in front of the store responds with its own errors.
	proxyErrors = &state{name: "proxy-errors", outcome: fails}
	// The address leads to a replica or follower, and later to the primary.
	nonPrimary = &state{name: "non-primary", outcome: fails, firstContact: true}
	// The store's disk or memory is full.
	full = &state{name: "full", outcome: fails}
	// The secret and certificate files are replaced. The server then stops accepting
	// the old ones, and closes its connections.
	filesReplaced = &state{
		name: "files-replaced", outcome: mayFail, lasts: true, costly: true,
		cause: `reset by peer|broken pipe|EOF|connection (was |is )?(closed|lost)|closed (network )?connection|terminating connection`,
	}
	// The application changes the state of the sessions in the pool that it shares with the backend.
	sessionChanged = &state{name: "session-changed", outcome: succeeds, cause: `^$`, contends: true}
	// A limit on connections or locks is reached. Those that exist stay.
	limitReached = &state{name: "limit-reached", outcome: mayFail, firstContact: true, contends: true}
	// The store is restored from a backup, while its clients keep running.
	restored = &state{name: "restored", ttl: shortTTL}

	states = []*state{
		frozen, deadConnections, clientClosed, credentialsRefused, authenticationRequired, proxyErrors, nonPrimary, full, filesReplaced,
		sessionChanged, limitReached, restored,
	}
)

// outcome is what a call does while a state lasts. For a held lock, a waiter and an
// election, it is about their requests, which the manager's observer reports.
type outcome int

const (
	fails    outcome = iota + 1 // with the fault's cause
	mayFail                     // it depends on timing; a failure has the fault's cause
	succeeds                    // the state does not affect the call
)

// opener opens a manager on a row's store.
type opener func(context.Context, *dlm.LockConfig) (*dlm.Manager, error)

// fault is a running store, and the way to bring it into a state.
type fault struct {
	// open opens a manager under test.
	open opener
	// witness opens a manager on the same locks that the fault should spare. It
	// holds the keys that others wait for, and looks for leftovers.
	witness opener
	// begin and end run on the row's goroutine. end is nil if the state lasts or is final.
	begin, end func()
	// cause is a regular expression for the errors, without regard to case. It
	// replaces the state's.
	cause string
	// namesHang means that a call that hangs can find the cause, given the time to reach it.
	namesHang bool
	// outcomes replaces the state's outcome for some calls.
	outcomes map[call]outcome
	// notApplicable gives the reason for each cell that does not apply.
	notApplicable map[call]string
	// losesLocks, if not empty, is why no lock can survive the state on this store.
	// The loss must then be signalled.
	losesLocks string
	// tokensRepeat, if not empty, is why tokens can repeat after a restore. The store's page
	// must say so. warning is a part of what a running process must then log, if it can notice.
	tokensRepeat, warning string
	// hasSessions means that a lock that a restore brings back lasts as long as its process's session.
	hasSessions bool
	// pausesAfterRestore means that the store waits for the locks that it may have forgotten.
	pausesAfterRestore bool
	// leftovers, if not nil, describes what is left in the store, and invisible to
	// List, after all managers have closed.
	leftovers func() []string
}

// row is one store in one state. A state can have several rows.
type row struct {
	state *state
	// variant names the row among those of its state. It is optional.
	variant string
	// start starts the store. It is nil if the row does not apply.
	start func(*testing.T) *fault
	// notApplicable is the reason for a row without start.
	notApplicable string
}

// stores holds the rows by store.
var stores = map[string][]row{}

// register adds rows to the table. Call it from an init function.
func register(store string, rows ...row) { stores[store] = append(stores[store], rows...) }

// all gives several calls the same outcome.
func all(o outcome, calls ...call) map[call]outcome {
	outcomes := map[call]outcome{}
	for _, c := range calls {
		outcomes[c] = o
	}
	return outcomes
}

// refusesNewClients returns the outcomes at a connection limit.
func refusesNewClients() map[call]outcome { return all(fails, setUp, tryLock, acquire, get, list) }
