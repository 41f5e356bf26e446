package cas

import (
	"cmp"
	"time"

	"github.com/go-dlm/dlm/internal/backend/lockrules"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Options configures a [Backend]. A zero field selects the default.
type Options struct {
	// Name is the backend's name in errors and metrics, such as "mysql". It is required.
	Name string
	// LivenessWindow bounds how long a dead waiter delays those behind it. It is between
	// 10ms and 1h, and defaults to 10s.
	LivenessWindow time.Duration
	// PollInterval is how often the first waiter of a key reads its record, unless it
	// watches it. The n-th client in the queue reads n times less often. Right after a
	// hand-over, the interval shrinks to as little as 5ms. It is between 1ms and 1m, and
	// defaults to 50ms.
	PollInterval time.Duration
	// MaxRecordSize is the store's limit on [Write.Data], in bytes. A key admits no more
	// holders or waiters at three quarters of it. It is at least 4 KiB, and defaults to 256 KiB.
	MaxRecordSize int
	// Concurrency is how many requests of one batch of renewals are started at once. After 250ms
	// without a response, more follow. Raise it if the adapter combines concurrent requests.
	// Defaults to 16.
	Concurrency int
	// ClockResolution is how far [Record.Written] can be rounded down. Defaults to none.
	ClockResolution time.Duration
	// ClockSkew is how far the clocks of the store's servers can differ. A lease that is
	// timed by them lasts this much longer. Defaults to none.
	ClockSkew time.Duration
	// IgnoreStoreClock times leases only by the monotonic clocks of the clients. No step of
	// the store's clock can then end a lease early. But a process sees a lease expire only
	// after it has known it for a whole TTL, so one that tries once never does.
	// The mark of a finished dlm.Takeover run still ends by the store's clock.
	IgnoreStoreClock bool
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
}

func (o Options) withDefaults() (_ Options, err error) {
	name := storeerr.Package(cmp.Or(o.Name, "cas"))
	o.PollInterval, o.MaxRecordSize = cmp.Or(o.PollInterval, 50*time.Millisecond), cmp.Or(o.MaxRecordSize, 256<<10)
	o.Concurrency = cmp.Or(o.Concurrency, defaultConcurrency)
	switch {
	case o.Name == "":
		return o, name.Invalidf("Options.Name is empty")
	case o.PollInterval < time.Millisecond || o.PollInterval > time.Minute:
		return o, name.Invalidf("Options.PollInterval is %v, must be between 1ms and 1m", o.PollInterval)
	case o.MaxRecordSize < 4<<10:
		return o, name.Invalidf("Options.MaxRecordSize is %d, must be at least 4096", o.MaxRecordSize)
	case o.Concurrency < 0:
		return o, name.Invalidf("Options.Concurrency is %d, must not be negative", o.Concurrency)
	case o.ClockResolution < 0 || o.ClockResolution > time.Hour:
		return o, name.Invalidf("Options.ClockResolution is %v, must be between 0 and 1h", o.ClockResolution)
	case o.ClockSkew < 0 || o.ClockSkew > time.Hour:
		return o, name.Invalidf("Options.ClockSkew is %v, must be between 0 and 1h", o.ClockSkew)
	}
	o.LivenessWindow, err = lockrules.LivenessWindow(o.LivenessWindow, 10*time.Millisecond)
	return o, err
}
