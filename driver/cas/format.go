package cas

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// FormatVersion is the version of the JSON in [Record.Data]. A record of another version
// blocks its key, and is never changed or deleted.
const FormatVersion = 1

// header starts every record.
type header struct {
	Format int    `json:"format"`
	Write  string `json:"write"` // Write.ID
}

// state is the record of a key. Its durations are nanoseconds.
type state struct {
	header
	// Incarnation is chosen when the record is created, and Sequence counts its writes.
	Incarnation string `json:"incarnation"`
	Sequence    int64  `json:"sequence"`
	// Earlier has the IDs of the previous writes, latest first.
	Earlier    []string `json:"earlier,omitempty"`
	LastToken  int64    `json:"token,omitempty"`
	LastTicket int64    `json:"ticket,omitempty"`
	Block      block    `json:"block,omitzero"`
	// Renews is set in a renewal record. It is the key to which the one grant belongs.
	Renews  string  `json:"renews,omitempty"`
	Grants  []entry `json:"grants,omitempty"`  // by rising ID
	Tickets []entry `json:"tickets,omitempty"` // by rising ID
}

// earlierWrites bounds state.Earlier.
const earlierWrites = 16

// block is the tokens above LastToken that the key may grant until the timer ends.
type block struct {
	Last int64 `json:"last"`
	// Server is the Record.Server at the reservation. On another, tokens may have been
	// granted that the record lacks.
	Server string `json:"server,omitempty"`
	timer
}

// timer is a point in time that clients share without a common clock.
type timer struct {
	// Left is the time that remained when the record was written, or more.
	Left time.Duration `json:"left"`
	// Serial changes whenever the timer is restarted.
	Serial string `json:"serial"`
	// Due is the end by the store's clock, or later, in Unix nanoseconds. It is 0 until a
	// client that has seen the time of the write writes again. A block has it from the start.
	Due int64 `json:"due,omitempty"`

	deadline time.Duration // the end on this backend's clock, or later
}

// entry is a grant or a ticket.
type entry struct {
	Owner  string        `json:"owner"`
	Client string        `json:"client"` // the backend that last requested or renewed it
	ID     int64         `json:"id"`     // token or ticket number
	Shared bool          `json:"shared,omitempty"`
	Limit  int           `json:"limit"`
	TTL    time.Duration `json:"ttl"`
	Life   time.Duration `json:"life"` // see lockrules.Record
	Span   time.Duration `json:"span"` // from its creation to the end of the timer
	timer
	// Unconfirmed marks a hand-over that its owner has not accepted yet.
	Unconfirmed bool `json:"unconfirmed,omitempty"`
	// Late is how long the call that started the timer had run by then. Waiters of older
	// releases use it to tell when a renewal is due.
	Late time.Duration `json:"late,omitempty"`
	// Slack is the extra time that a ticket has been given on a slow store.
	Slack time.Duration `json:"slack,omitempty"`

	cover cover
}

func (e *entry) mode() driver.Mode {
	if e.Shared {
		return driver.Shared
	}
	return driver.Exclusive
}

// restarted reports whether the current step has started the timer, which then has no serial yet.
func (e *entry) restarted() bool { return e.Serial == "" }

func compareID(e entry, id int64) int { return cmp.Compare(e.ID, id) }

// entrySize is the size of an entry's encoding, without its owner. A cover can add up to a
// tenth, which fits into the quarter of a record that admit leaves free.
const entrySize = 280

// floor is the record [FloorKey].
type floor struct {
	header
	// Last is the highest token of any block.
	Last int64 `json:"last"`
	// Swept is the start of the last sweep, in Unix microseconds.
	Swept int64 `json:"swept"`
}

// newID returns 65 random bits as text.
func newID() string { return rand.Text()[:13] }

func newHeader() header { return header{Format: FormatVersion, Write: newID()} }

func encode[T state | floor | string](value *T) []byte {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(value) // these types cannot fail
	return bytes.TrimSpace(text.Bytes())
}

func encodeState(s state) []byte {
	s.Grants = withCoversOutside(s.Grants)
	return encode(&s)
}

func decodeState(name storeerr.Package, rec Record) (s state, _ error) {
	if json.Unmarshal(rec.Data, &s) != nil || s.Format != FormatVersion || !s.valid() {
		return s, name.Invalidf("the record of key %q is not in format %d; upgrade dlm, or delete the record if dlm did not write it",
			rec.Key, FormatVersion)
	}
	for i := range s.Grants {
		s.Grants[i].uncover(rec.Written)
	}
	return s, nil
}

func decodeFloor(name storeerr.Package, rec Record) (f floor, _ error) {
	if json.Unmarshal(rec.Data, &f) != nil || f.Format != FormatVersion || f.Last < 1 {
		return f, name.Invalidf("the record of the token floor is not in format %d; upgrade dlm, or use another prefix", FormatVersion)
	}
	return f, nil
}

func (s *state) valid() bool {
	owners := make(map[string]bool, len(s.Grants)+len(s.Tickets))
	validList := func(list []entry, last int64) bool {
		var previous int64
		for _, e := range list {
			if e.ID <= previous || e.ID > last || e.Limit < 1 || e.Client == "" || e.Serial == "" || owners[e.Owner] {
				return false
			}
			previous, owners[e.Owner] = e.ID, true
		}
		return true
	}
	return s.Incarnation != "" && validList(s.Grants, s.LastToken) && validList(s.Tickets, s.LastTicket)
}

// timers returns all timers of the record.
func (s *state) timers() []*timer {
	all := append(make([]*timer, 0, 1+len(s.Grants)+len(s.Tickets)), &s.Block.timer)
	for _, list := range [][]entry{s.Grants, s.Tickets} {
		for i := range list {
			all = append(all, &list[i].timer)
		}
	}
	return all
}

// allEnded reports whether ended holds for every entry. Its second argument is how long
// the entry outlasts its timer.
func (s *state) allEnded(ended func(t timer, extra time.Duration) bool) bool {
	for _, e := range s.Grants {
		if !ended(e.timer, 0) {
			return false
		}
	}
	for _, e := range s.Tickets {
		if !ended(e.timer, e.Life) {
			return false
		}
	}
	return true
}
