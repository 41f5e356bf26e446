package sqljournal

import (
	"fmt"
	"math"
	"strings"

	"github.com/go-dlm/dlm/history"
)

// How much is known of a hold's start.
const (
	startNone    = iota // an amendment
	startFromEnd        // it was set to the end
	startKnown
)

const (
	noExitStatus = math.MinInt32
	// maxText bounds each text, so that no record exceeds PostgreSQL's limit for an index entry.
	maxText = 1024
)

// The rules that merge a stored value (old.) with a new one (excluded.). All are commutative,
// associative and idempotent, so records can arrive in any order and more than once.
const (
	identity = ""
	greater  = "CASE WHEN excluded.@ > old.@ THEN excluded.@ ELSE old.@ END"
	// ofStart takes the value from the record that knows most about the start.
	ofStart = "CASE WHEN excluded.start_known > old.start_known THEN excluded.@ WHEN excluded.start_known < old.start_known THEN old.@ " +
		"ELSE {min}(excluded.@, old.@) END"
	ofState = "CASE WHEN excluded.state > old.state THEN excluded.@ WHEN excluded.state < old.state THEN old.@ ELSE "
)

// ofEnd takes the earliest end that was seen, or else the latest estimate.
var ofEnd = ofState + fmt.Sprintf("CASE WHEN old.state >= %d THEN {min}(excluded.@, old.@) ELSE {max}(excluded.@, old.@) END END", stateSeen)

type column struct{ name, kind, merge string }

// columns are those of the table holds, in the order of rowOf.
var columns = []column{
	{"lock_key", "{bytes}", identity},
	{"token", "bigint", identity},
	{"owner", "{bytes}", identity},
	{"state", "integer", greater},
	{"start_known", "integer", greater},
	{"started", "bigint", ofStart},
	{"ended", "bigint", ofEnd},
	{"planned", "integer", greater},
	{"folded_key", "{bytes}", identity},
	{"folded_holder", "{bytes}", greater},
	{"mode", "integer", ofStart},
	{"permits", "bigint", greater},
	{"ttl", "bigint", greater},
	{"waited", "bigint", greater},
	{"expires", "bigint", greater},
	{"detached", "integer", greater},
	{"exit_status", "bigint", greater},
	{"label", "{bytes}", greater},
	{"client", "{bytes}", greater},
	{"owner_suffix", "{bytes}", greater},
	{"reason", "{bytes}", ofState + greater + " END"},
	{"note", "{bytes}", greater}, // the reason of an amendment
	{"forced_by", "{bytes}", greater},
	{"writer", "{bytes}", greater}, // whose heartbeat keeps it open
}

// otherClient matches records that name different clients of the daemon. One client's amendment
// must not change the hold of another, whichever of the two is written first.
const otherClient = "length(h.owner_suffix) > 0 AND length(excluded.owner_suffix) > 0 AND h.owner_suffix <> excluded.owner_suffix"

// merged returns the column's value after a merge. The stored row is h.
func (c column) merged() string {
	merge := fmt.Sprintf("CASE WHEN old.state = %d AND %s THEN excluded.@ ELSE %s END", stateAmendment, otherClient, c.merge)
	return strings.ReplaceAll(strings.ReplaceAll(merge, "old.", "h."), "@", c.name)
}

// insertSQL is an upsert of a hold, up to its assignments.
func insertSQL() string {
	var names, values []string
	for i, c := range columns {
		names, values = append(names, c.name), append(values, fmt.Sprintf("$%d", i+1))
	}
	return "INSERT INTO {holds} AS h (" + strings.Join(names, ", ") + ") VALUES (" + strings.Join(values, ", ") + ") " +
		"ON CONFLICT (lock_key, token, owner) DO UPDATE SET "
}

func upsertSQL() string {
	var merges []string
	for _, c := range columns {
		if c.merge != identity {
			merges = append(merges, c.name+" = "+c.merged())
		}
	}
	return insertSQL() + strings.Join(merges, ", ") +
		fmt.Sprintf(" WHERE NOT (excluded.state = %d AND %s)", stateAmendment, otherClient)
}

// rowOf returns the values of the columns.
func rowOf(h *history.Hold, writer []byte) []any {
	state, known, started, ended := stateOf(h), int64(startKnown), micros(h.Start), micros(h.End)
	reason, note := h.Reason, ""
	if started == 0 || h.StartUnknown {
		known, started = startFromEnd, max(started, ended)
	}
	if state == stateAmendment {
		known, reason, note = startNone, "", h.Reason
	}
	if state != stateHeld {
		writer = []byte{}
	}
	status := int64(noExitStatus)
	if h.ExitStatus != nil {
		status = int64(*h.ExitStatus)
	}
	owner, suffix := splitOwner(h.Owner)
	holder := fold(owner + suffix)
	if suffix == "" && h.Client != "" {
		holder = fold(owner + "@" + h.Client)
	}
	return []any{
		text(h.Key), h.Token, text(owner), int64(state), known, started, ended, flag(h.Planned), fold(h.Key), holder,
		int64(h.Mode), int64(h.Permits), h.TTL.Microseconds(), h.Waited.Microseconds(),
		micros(h.Expires), flag(state == stateHeld && !h.Expires.IsZero()), status,
		text(h.Label), text(h.Client), text(suffix), text(reason), text(note), text(h.ForcedBy), writer,
	}
}

// splitOwner separates the "@CLIENT" that the daemon appends to LABEL/RANDOM. It is no part
// of a hold's identity, because the holder does not see it.
func splitOwner(owner string) (base, suffix string) {
	random := strings.LastIndexByte(owner, '/') + 1
	if at := strings.IndexByte(owner[random:], '@'); at >= 0 {
		return owner[:random+at], owner[random+at:]
	}
	return owner, ""
}

// text is never nil, which would be NULL.
func text(s string) []byte { return append([]byte{}, s[:min(len(s), maxText)]...) }

// fold returns the form of a text in which a search ignores case.
func fold(s string) []byte { return text(strings.ToLower(strings.ToUpper(s))) }
