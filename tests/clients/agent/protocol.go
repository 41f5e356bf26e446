package agent

import (
	"encoding/json"
	"time"
)

// Request is a line of an agent's input. Omitted fields have the client's default.
type Request struct {
	ID      int64    `json:"id"`
	Op      string   `json:"op"`
	Client  string   `json:"client,omitempty"`
	URL     string   `json:"url,omitempty"`
	Key     string   `json:"key,omitempty"`
	Prefix  string   `json:"prefix,omitempty"`
	TTL     Millis   `json:"ttl_ms,omitempty"`
	Try     bool     `json:"try,omitempty"`
	Wait    Millis   `json:"wait_ms,omitempty"`
	Shared  bool     `json:"shared,omitempty"`
	Permits int      `json:"permits,omitempty"`
	Label   string   `json:"label,omitempty"`
	Items   []string `json:"items,omitempty"`
	Count   int      `json:"count,omitempty"`
	Window  Millis   `json:"window_ms,omitempty"`
	Target  int64    `json:"target,omitempty"`
	Lock    int64    `json:"lock,omitempty"`
}

// Reply is the result of a request.
type Reply struct {
	Error     ErrorKind `json:"error"`
	Message   string    `json:"message"`
	Outcome   string    `json:"outcome"`
	Token     int64     `json:"token,string"`
	Owner     string    `json:"owner"`
	Item      string    `json:"item"`
	Held      bool      `json:"held"`
	Remaining Millis    `json:"remaining_ms"`
	Reason    Reason    `json:"reason"`
	KeyInfo   KeyInfo   `json:"lock"`
	Keys      []KeyInfo `json:"locks"`
	Leader    string    `json:"leader"`
}

// KeyInfo describes a key.
type KeyInfo struct {
	Key     string   `json:"key"`
	Holders []Holder `json:"holders"`
	Waiters int      `json:"waiters"`
}

// Holder describes a grant.
type Holder struct {
	Owner string `json:"owner"`
	Token int64  `json:"token,string"`
}

// ErrorKind names the type of a client's error.
type ErrorKind string

// The kinds of errors.
const (
	OK              ErrorKind = ""
	Held            ErrorKind = "held"
	Lost            ErrorKind = "lost"
	Invalid         ErrorKind = "invalid"
	Unauthenticated ErrorKind = "unauthenticated"
	Denied          ErrorKind = "denied"
	Limited         ErrorKind = "limited"
	Unsupported     ErrorKind = "unsupported"
	Unavailable     ErrorKind = "unavailable"
	Closed          ErrorKind = "closed"
	Canceled        ErrorKind = "canceled"
	// Other is a bug: an error that is none of the client's types, or the agent's exit.
	Other ErrorKind = "other"
)

// Reason says why a lock was lost.
type Reason string

// The reasons for a loss.
const (
	Expired Reason = "expired" // the local deadline passed
	Removed Reason = "removed" // the daemon no longer had the lock
)

// Millis is a duration that JSON shows as a number of milliseconds.
type Millis time.Duration

// MarshalJSON implements [json.Marshaler].
func (m Millis) MarshalJSON() ([]byte, error) {
	return json.Marshal(float64(m) / float64(time.Millisecond))
}

// UnmarshalJSON implements [json.Unmarshaler].
func (m *Millis) UnmarshalJSON(data []byte) error {
	var ms float64
	err := json.Unmarshal(data, &ms)
	*m = Millis(ms * float64(time.Millisecond))
	return err
}
