package state

import (
	"fmt"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/driver"
)

// Bounds on the fields of an [Op].
const (
	MaxOwnerLen = 1024
	MaxPartyLen = 64
	MaxKeys     = 1024
	// MaxTokenFloor leaves room for 7e12 grants below 2^53.
	MaxTokenFloor int64 = 9e15
)

// EntryVersion is the latest version of an entry that this build applies. The
// version covers the layout and the effect on the state. Version 2 adds [ShortenPause].
const EntryVersion = 2

var entryFormat = wire.Format{Name: "log entry", Magic: "DLME", Version: EntryVersion, Oldest: 1}

// Kind selects what an [Op] does. The values are stored.
type Kind uint8

// The kinds up to ForceRelease are the steps of package driver.
const (
	Acquire Kind = iota + 1
	Resize
	AcquireAll
	Extend
	Release
	Downgrade    // without a token, also the carrier of [ReportOp]
	ForceRelease // its Owner names who asks, only for the history
	// Restore raises the token counter to Token and pauses new grants for TTL.
	Restore
	// Initialize is Restore for a new cluster. Later it has no effect.
	Initialize
	// ShortenPause ends the pause after TTL, unless it ends earlier.
	ShortenPause
)

// Version returns the oldest entry version that has the kind.
func (k Kind) Version() uint8 {
	if k == ShortenPause {
		return 2
	}
	return 1
}

// Op is one atomic step.
type Op struct {
	Kind Kind
	driver.Request
	Token int64
	// Requests replaces Request for AcquireAll.
	Requests []driver.Request
	// From is the limit that Resize replaces.
	From int
	// TicketLife is how long a ticket lasts without a refresh.
	TicketLife time.Duration
	// After is the [Result.EndedAt] of the previous attempt of this call.
	After int64
	// Retry says that an earlier attempt of this call may have been applied.
	Retry bool
}

// Limits are the leader's settings. Each entry carries them, so that members
// with different settings still agree on the state.
type Limits struct {
	TTL            time.Duration
	Locks, Waiters int
}

// Entry is a batch of steps. An entry without steps only advances the time.
type Entry struct {
	Term   uint64        // of the leader whose clock gave Time
	Time   time.Duration // log time
	Limits Limits
	Ops    []Op
}

// Encode returns the entry as it is stored in the log, in the oldest version that
// has its steps.
func (e *Entry) Encode() []byte {
	format := entryFormat
	format.Version = format.Oldest
	for i := range e.Ops {
		format.Version = max(format.Version, e.Ops[i].Kind.Version())
	}
	return format.EncodeSized(SizeHint(len(e.Ops)), e.layout)
}

// SizeHint estimates the encoded size of this many typical steps, results or events.
func SizeHint(count int) int { return 64 + 160*count }

// DecodeEntry reverses [Entry.Encode].
func DecodeEntry(data []byte) (*Entry, error) {
	e := new(Entry)
	return e, entryFormat.Decode(data, e.layout)
}

func (e *Entry) layout(c *wire.Codec) {
	wire.Int(c, &e.Term)
	timeLayout(&e.Time, c)
	wire.Int(c, &e.Limits.TTL)
	wire.Int(c, &e.Limits.Locks)
	wire.Int(c, &e.Limits.Waiters)
	wire.Slice(c, &e.Ops, (*Op).Layout)
}

// timeLayout bounds a log time to 146 years, so that adding a TTL cannot overflow.
func timeLayout(t *time.Duration, c *wire.Codec) {
	if wire.Int(c, t); *t < 0 || *t >= 1<<62 {
		c.Fail("time out of range")
	}
}

// Layout encodes or decodes the step. Only a valid step decodes.
func (op *Op) Layout(c *wire.Codec) {
	wire.Int(c, &op.Kind)
	requestLayout(&op.Request, c)
	wire.Int(c, &op.Token)
	wire.Slice(c, &op.Requests, requestLayout)
	wire.Int(c, &op.From)
	wire.Int(c, &op.TicketLife)
	wire.Int(c, &op.After)
	wire.Bool(c, &op.Retry)
	if c.Decoding() {
		if err := op.Validate(); err != nil {
			c.Fail(err.Error())
		}
	}
}

func requestLayout(r *driver.Request, c *wire.Codec) {
	wire.String(c, &r.Key)
	wire.String(c, &r.Owner)
	wire.Int(c, &r.TTL)
	wire.Int(c, &r.Mode)
	wire.Int(c, &r.Limit)
	wire.Bool(c, &r.Enqueue)
	wire.String(c, &r.Manager)
	wire.String(c, &r.Party)
}

func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", driver.ErrInvalid, fmt.Sprintf(format, args...))
}

// Validate checks what can be checked without the state.
func (op *Op) Validate() error {
	switch op.Kind {
	case Acquire, Resize, AcquireAll:
		return op.validateAcquisition()
	case Extend:
		if err := validateTTL(op.TTL); err != nil {
			return err
		}
		return validateNames(&op.Request)
	case Release, Downgrade, ForceRelease:
		return validateNames(&op.Request)
	case Restore, Initialize, ShortenPause:
		if op.Token < 0 || op.Token > MaxTokenFloor {
			return invalidf("token floor is %d, must be between 0 and %d", op.Token, MaxTokenFloor)
		}
		if op.TTL < 0 || op.TTL > dlm.MaxTTL {
			return invalidf("grant delay is %v, must be between 0 and %v", op.TTL, dlm.MaxTTL)
		}
		return nil
	}
	return invalidf("unknown operation %d", op.Kind)
}

func (op *Op) validateAcquisition() error {
	switch {
	case op.TicketLife <= 0 || op.TicketLife > time.Hour:
		return invalidf("ticket life is %v, must be positive and at most 1h", op.TicketLife)
	case op.Kind == Resize && (op.From < 2 || op.Limit < 2):
		return invalidf("cannot resize from %d to %d permits: both must be above 1", op.From, op.Limit)
	case op.Kind != AcquireAll:
		return validateRequest(&op.Request)
	case len(op.Requests) == 0 || len(op.Requests) > MaxKeys:
		return invalidf("request has %d keys, must have between 1 and %d", len(op.Requests), MaxKeys)
	}
	seen := make(map[string]bool, len(op.Requests))
	for _, r := range op.Requests {
		if err := validateRequest(&r); err != nil {
			return err
		}
		if seen[r.Key] || r.Mode != driver.Exclusive || r.Limit != 1 || r.Enqueue {
			return invalidf("key %q: keys acquired in one step must be distinct exclusive locks that do not wait", r.Key)
		}
		seen[r.Key] = true
	}
	return nil
}

func validateRequest(r *driver.Request) error {
	switch {
	case r.Owner == "":
		return invalidf("owner is empty")
	case r.Mode > driver.Shared:
		return invalidf("unknown mode %d", r.Mode)
	case r.Limit < 1 || r.Mode == driver.Shared && r.Limit != 1:
		return invalidf("limit is %d, must be at least 1, and exactly 1 in shared mode", r.Limit)
	}
	if err := validateTTL(r.TTL); err != nil {
		return err
	}
	return validateNames(r)
}

func validateTTL(ttl time.Duration) error {
	if ttl <= 0 || ttl > dlm.MaxTTL {
		return invalidf("TTL is %v, must be positive and at most %v", ttl, dlm.MaxTTL)
	}
	return nil
}

func validateNames(r *driver.Request) error {
	switch {
	case r.Key == "" || len(r.Key) > dlm.MaxKeyLen:
		return invalidf("key has %d bytes, must have between 1 and %d", len(r.Key), dlm.MaxKeyLen)
	case len(r.Owner) > MaxOwnerLen:
		return invalidf("owner has %d bytes, must have at most %d", len(r.Owner), MaxOwnerLen)
	case len(r.Manager) > MaxOwnerLen:
		return invalidf("manager has %d bytes, must have at most %d", len(r.Manager), MaxOwnerLen)
	case len(r.Party) > MaxPartyLen:
		return invalidf("party has %d bytes, must have at most %d", len(r.Party), MaxPartyLen)
	}
	return nil
}
