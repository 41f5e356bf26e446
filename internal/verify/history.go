package verify

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"
)

const (
	historyFormat = 1
	maxLineBytes  = 1 << 20
)

// EventType says what an [Event] records.
type EventType string

// Events of the coordinator.
const (
	eventStart    EventType = "start"  // Header
	eventSpawn    EventType = "spawn"  // Client
	eventPause    EventType = "pause"  // Client
	eventResume   EventType = "resume" // Client
	eventExit     EventType = "exit"   // Client; Text if it was unexpected
	eventFault    EventType = "fault"  // ID, Text; outcomeRefused if it causes refusals
	eventRepair   EventType = "repair" // ID
	eventFinish   EventType = "finish" // the last wait for recovery begins
	eventStopLoad EventType = "stop"   // the workload is told to stop
)

// Events of a client. Client and ID together identify an acquisition.
const (
	eventConnect EventType = "connect" // a failed attempt: Text
	eventReady   EventType = "ready"   // Features, Keys
	eventCall    EventType = "call"    // Key, Kind, NoWait; a repetition replaces a pool's key by its item's
	eventFail    EventType = "fail"    // Outcome, Canceled, Text
	eventGrant   EventType = "grant"   // Key, Kind, Token, Until; outcomeLost if it had already ended
	eventValid   EventType = "valid"   // still held at At: Key, Until
	eventWrite   EventType = "write"   // Key, Token, Outcome
	eventEnd     EventType = "end"     // the holder stops using the lock: Until, Outcome
	eventRelease EventType = "release" // the release returned: Outcome
	eventIdle    EventType = "idle"    // the workload has stopped
	eventInspect EventType = "inspect" // Outcome, and Keys that are still in use
)

var eventTypes = []EventType{
	eventStart, eventSpawn, eventPause, eventResume, eventExit, eventFault, eventRepair, eventFinish, eventStopLoad,
	eventConnect, eventReady, eventCall, eventFail, eventGrant, eventValid, eventWrite, eventEnd, eventRelease, eventIdle, eventInspect,
}

// eventsOfACall must follow an eventCall with the same client and ID.
var eventsOfACall = []EventType{eventFail, eventGrant, eventValid, eventWrite, eventEnd, eventRelease}

// Outcome is the result of a call. It is empty for a success.
type Outcome string

const (
	outcomeOK       Outcome = ""
	outcomeHeld     Outcome = "held"
	outcomeCanceled Outcome = "canceled"
	outcomeError    Outcome = "error"
	outcomeRefused  Outcome = "refused" // by a quota, a permission or a limit
	outcomeUnknown  Outcome = "unknown" // the call may have taken effect
	outcomeLost     Outcome = "lost"
	outcomeDropped  Outcome = "dropped" // lost because the store no longer had the lock
	outcomeRejected Outcome = "rejected"
)

// Event is one line of a history. Times count from the start of the run.
type Event struct {
	At   time.Duration `json:"at"`
	Type EventType     `json:"type"`
	// Client is the client's index and how often it has been started, as in "2.1".
	Client string `json:"client,omitempty"`
	ID     int64  `json:"id,omitempty"`
	Key    string `json:"key,omitempty"`
	Kind   Kind   `json:"kind,omitempty"`
	NoWait bool   `json:"no_wait,omitempty"`
	// Canceled says that the workload canceled the call.
	Canceled bool  `json:"canceled,omitempty"`
	Token    int64 `json:"token,omitempty"`
	// Until is the lock's deadline, or zero if the library has none.
	Until    time.Duration `json:"until,omitempty"`
	Outcome  Outcome       `json:"outcome,omitempty"`
	Text     string        `json:"text,omitempty"`
	Keys     []string      `json:"keys,omitempty"`
	Features *Features     `json:"features,omitempty"`
	Header   *Header       `json:"header,omitempty"`
}

// Header records the settings of a run. See [Config].
type Header struct {
	Format        int           `json:"format"`
	Store         string        `json:"store"`
	Started       time.Time     `json:"started"`
	Prefix        string        `json:"prefix"`
	Seed          uint64        `json:"seed"`
	Clients       int           `json:"clients"`
	TTL           time.Duration `json:"ttl"`
	Rate          float64       `json:"rate"`
	ProbeRate     float64       `json:"probe_rate"`
	ProbeDeadline time.Duration `json:"probe_deadline"`
	RecoveryLimit time.Duration `json:"recovery_limit"`
	Sharing       bool          `json:"sharing,omitempty"`
}

// History lists a run's events in the order in which the coordinator received them.
// The first one has the header.
type History []Event

// Write encodes the history as JSON lines.
func (h History) Write(w io.Writer) error {
	buffered := bufio.NewWriter(w)
	encoder := json.NewEncoder(buffered)
	for i := range h {
		if err := encoder.Encode(&h[i]); err != nil {
			return err
		}
	}
	return buffered.Flush()
}

// SaveTemp writes the history to a new temporary file and returns its path.
func (h History) SaveTemp() (string, error) {
	f, err := os.CreateTemp("", "dlm-history-*.jsonl")
	if err != nil {
		return "", err
	}
	return f.Name(), errors.Join(h.Write(f), f.Close())
}

// ReadHistory decodes the output of [History.Write].
func ReadHistory(r io.Reader) (History, error) {
	var h History
	called := map[callID]bool{}
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLineBytes)
	for lines.Scan() {
		var e Event
		err := json.Unmarshal(lines.Bytes(), &e)
		if err == nil {
			err = e.validate(len(h) == 0, called)
		}
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", len(h)+1, err)
		}
		h = append(h, e)
	}
	if err := lines.Err(); err != nil {
		return nil, fmt.Errorf("line %d: %w", len(h)+1, err)
	}
	if len(h) == 0 {
		return nil, errors.New("the history is empty")
	}
	return h, nil
}

// validate rejects what the checker would otherwise skip. It adds calls to called.
func (e *Event) validate(first bool, called map[callID]bool) error {
	switch {
	case first && (e.Type != eventStart || e.Header == nil):
		return errors.New("not the header of a history")
	case first && e.Header.Format != historyFormat:
		return fmt.Errorf("the history has format %d, but this version reads only format %d", e.Header.Format, historyFormat)
	case !first && e.Type == eventStart:
		return errors.New("a second history begins")
	case !slices.Contains(eventTypes, e.Type):
		return fmt.Errorf("unknown event type %q", e.Type)
	case e.Type == eventCall:
		called[e.callID()] = true
	case slices.Contains(eventsOfACall, e.Type) && !called[e.callID()]:
		return fmt.Errorf("%s event without a call", e.Type)
	}
	return nil
}

// callID identifies an acquisition.
type callID struct {
	client string
	id     int64
}

func (e *Event) callID() callID { return callID{e.Client, e.ID} }
