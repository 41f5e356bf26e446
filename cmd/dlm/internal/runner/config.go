package runner

import (
	"fmt"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
)

// Env is the store, the journal and the surroundings of the process.
type Env struct {
	Store          *dlmurl.Store
	ConnectTimeout connect.Timeout
	Journal        Journal
	Console        display.Console
	// Quiet hides progress messages.
	Quiet bool
	// LookupEnv reads the variables that an enclosing dlm run has set.
	LookupEnv func(name string) (string, bool)
	// System replaces the operating system, unless it is nil.
	System System
}

// Lock is the lock to acquire.
type Lock struct {
	// Key names the lock, the pool or the shard group.
	Key string
	// Items makes Key a pool, unless it is nil. The lock is then on Count of the items.
	Items []string
	Count int
	TTL   time.Duration
	// Wait limits the wait for the lock. Zero means no limit.
	Wait    time.Duration
	Options dlm.AcquireOptions
	// HideConflict omits the message of a [failure.Conflict], unless the holder is an
	// enclosing dlm run.
	HideConflict bool
}

// describe names the requested lock in messages.
func (l *Lock) describe() string {
	switch {
	case l.Count > 1:
		return fmt.Sprintf("%d items of the pool %s", l.Count, display.Quote(l.Key))
	case l.Items != nil:
		return "an item of the pool " + display.Quote(l.Key)
	case l.Options.Shared:
		return "the shared lock on " + display.Quote(l.Key)
	case l.Options.Limit > 1:
		return fmt.Sprintf("one of %d slots of %s", l.Options.Limit, display.Quote(l.Key))
	}
	return "the lock on " + display.Quote(l.Key)
}

// Command is what to run under the lock. Only Args is required. Takeover, Shards and
// [Lock.Items] exclude each other.
type Command struct {
	// Args are the command's name and its arguments.
	Args []string
	// Vars are added to the command's environment. Each has the form NAME=VALUE.
	Vars []string
	// Grace is how long before the lock expires the command gets SIGTERM; see [stop.NewPolicy].
	Grace time.Duration
	// MinHold keeps the lock at least this long.
	MinHold time.Duration
	// MaxHold stops the command after this long.
	MaxHold time.Duration
	// LeaveRunning releases the lock when the command exits, and leaves its descendants running.
	LeaveRunning bool

	// Takeover is how long to stand by for another host that runs the command.
	Takeover time.Duration
	// RetryFailed lets a standby also take over after the command has failed.
	RetryFailed bool

	// Shards is the number of shards in the group. The command runs for each that this process owns.
	Shards int
	// ShardFile is the path of a file with the shards' names. It takes the place of Shards.
	ShardFile string
	// MaxFailures is that of [dlm.ShardConfig].
	MaxFailures int
}

// Journal says how holds are recorded.
type Journal struct {
	// Record starts a recording that reports its failures to warn. The result must not be nil.
	Record func(warn func(format string, args ...any)) Recording
	// ExitCode returns the code to record for a job that has failed.
	ExitCode func(*failure.Error) int
	// Wait limits the last write.
	Wait time.Duration
	// Off is true if the user has turned the journal off. A daemon then gets no exit code either.
	Off bool
}

// Recording writes the holds of this process to a journal.
type Recording interface {
	// Observer returns the observer for the manager, or nil.
	Observer() dlm.Observer
	// Amend adds details to a hold that has ended.
	Amend(history.Hold)
	// Close writes what is left, within the timeout. Further calls do nothing.
	Close(timeout time.Duration)
}
