package history

import (
	"context"
	"errors"
	"time"
)

var (
	// ErrNoJournal reports that a journal opened for reading does not exist yet.
	ErrNoJournal = errors.New("no history has been recorded")
	// ErrNewerFormat reports a journal that a newer version of dlm has written.
	ErrNewerFormat = errors.New("the journal has a newer format")
)

// Journal stores the history. Programs need only History and Close; a [Recorder] calls
// the other methods, from one goroutine.
type Journal interface {
	Reader
	// Resume returns what the named writer stored last. Write fails if the journal is
	// replaced afterwards.
	Resume(ctx context.Context, name string) (Progress, error)
	// Write stores a batch atomically. Repeating it changes nothing.
	Write(ctx context.Context, b *Batch) error
	// Abandon ends open holds with the outcome Unknown.
	Abandon(ctx context.Context, w Writer, a *Abandonment) error
	// Prune takes one small step of retention, and reports whether another is due.
	Prune(ctx context.Context) (more bool, err error)
	Close() error
}

// Writer identifies a recorder.
type Writer struct {
	// Name is unique to the process unless Durable is set.
	Name string
	// Durable reports that the writer's holds outlive its process.
	Durable bool
}

// Batch is one write to a journal.
type Batch struct {
	Writer Writer
	// Since is the time up to which earlier batches were complete. A new journal starts there.
	Since time.Time
	// Heartbeat, unless it is zero, is a sign of life for the writer's open holds.
	Heartbeat time.Time
	// Holds are merged with the stored ones. One without an outcome is an amendment.
	Holds []Hold
	// Gaps replace the writer's gaps with the same numbers.
	Gaps map[int64]Gap
	// Runs replace the writer's runs with the same starts.
	Runs []Run
	// Position is stored unless it is nil.
	Position *Position
}

// Run is a period in which a writer saw every hold of the store.
type Run struct {
	From, To time.Time
	// Live reports that the writer will extend the run within [MaxHeartbeat].
	Live bool
}

// MaxHeartbeat is the longest time between two heartbeats of a writer.
const MaxHeartbeat = 5 * time.Second

// Position is an entry of a replicated log.
type Position struct {
	Index uint64
	Time  time.Time
}

// Progress is what a journal has stored of a writer. Only a durable one has a position and a run.
type Progress struct {
	// Journal is a random number that tells the journal from one that replaces it.
	Journal  int64
	Position Position
	// Run is its latest run.
	Run Run
}

// Abandonment selects the open holds whose ends a writer has missed.
type Abandonment struct {
	// Before is the latest start of such a hold.
	Before time.Time
	// LastSeen is when they were last known to be held.
	LastSeen time.Time
	// Except lists the holds that are still open.
	Except map[ID]bool
	// Replicas includes the holds of the other durable writers.
	Replicas bool
}
