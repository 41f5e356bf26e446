package sqljournal

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/history"
)

// The states of a hold, from the least knowledge to the most. A merge keeps the greater.
const (
	stateAmendment = iota // nobody has recorded its start or end; queries omit it
	stateHeld
	stateUnknown
	statePresumed                                // plus the index in endings
	stateSeen     = statePresumed + len(endings) // likewise
)

var endings = [...]history.Outcome{history.Released, history.Lost, history.Expired, history.Forced}

const (
	statePresumedExpired = statePresumed + 2
	stateSeenExpired     = stateSeen + 2
)

// lostSQL is history.Hold.Abnormal for a hold that has ended.
var lostSQL = fmt.Sprintf("state > %d AND state <> %d AND (planned = 0 OR state <> %d AND state <> %d)",
	statePresumed, stateSeen, statePresumedExpired, stateSeenExpired)

func stateOf(h *history.Hold) int {
	ending := slices.Index(endings[:], h.Outcome)
	switch {
	case h.Outcome == "":
		return stateAmendment
	case h.Outcome == history.Held:
		return stateHeld
	case ending < 0:
		return stateUnknown
	case h.Presumed:
		return statePresumed + ending
	}
	return stateSeen + ending
}

func outcomeOf(state int) (outcome history.Outcome, presumed bool) {
	switch {
	case state == stateHeld:
		return history.Held, false
	case state < statePresumed:
		return history.Unknown, false
	}
	return endings[(state-statePresumed)%len(endings)], state < stateSeen
}

// spanLimits are the longest durations in each class of holds. The indexes start with the
// class, so that a query knows how long before a period the holds in it can have started.
var spanLimits = [...]time.Duration{time.Second, 16 * time.Second, 4 * time.Minute, time.Hour, 16 * time.Hour, 10 * 24 * time.Hour}

// The classes after those of spanLimits.
const (
	spanLongest = len(spanLimits) + iota
	spanOpen
	spanAmendment
)

// The indexes of the table holds.
const (
	byTime = "by_time"
	byKey  = "by_key"
	byLoss = "by_loss"
)

// Schema returns the statements that create the journal.
func (j *Journal) Schema() []Statement { return j.SchemaWith(fmt.Sprint(rand.Int64())) }

// SchemaWith is Schema with an SQL expression for the journal's random number.
func (j *Journal) SchemaWith(number string) []Statement {
	if j.dialect.MySQL {
		return j.mysqlSchema(number)
	}
	return []Statement{
		j.sql("CREATE TABLE " + metaTable),
		j.sql(insertMetaSQL(number)),
		j.sql("CREATE TABLE {holds} (" + holdsDefinition() + ")"),
		j.sql("CREATE INDEX {by_time} ON {holds} (" + timeColumns + ")"),
		j.sql("CREATE INDEX {by_key} ON {holds} (" + keyColumns + ")"),
		j.sql("CREATE INDEX {by_loss} ON {holds} (" + timeColumns + ") WHERE " + lostSQL),
		j.sql("CREATE TABLE " + writersTable),
		j.sql("CREATE TABLE " + runsTable),
		j.sql("CREATE TABLE " + gapsTable),
	}
}

// The columns of the indexes.
const (
	timeColumns = "span, started, token, lock_key"
	keyColumns  = "lock_key, span, started, token"
)

// The definitions of the other tables.
const (
	metaTable = `{meta} (id integer PRIMARY KEY CHECK (id = 1), version bigint NOT NULL, since bigint NOT NULL,
			pruned bigint NOT NULL, excess bigint NOT NULL, max_age bigint NOT NULL, max_size bigint NOT NULL, number bigint NOT NULL)`
	writersTable = `{writers} (writer {bytes} NOT NULL PRIMARY KEY, seen bigint NOT NULL, beat bigint NOT NULL,
			log_index bigint NOT NULL, log_time bigint NOT NULL)`
	runsTable = `{runs} (writer {bytes} NOT NULL, started bigint NOT NULL, ended bigint NOT NULL, live_until bigint NOT NULL,
			PRIMARY KEY (writer, started))`
	gapsTable = `{gaps} (writer {bytes} NOT NULL, number bigint NOT NULL, kind {bytes} NOT NULL, started bigint NOT NULL,
			ended bigint NOT NULL, holds bigint NOT NULL, PRIMARY KEY (writer, number))`
)

func insertMetaSQL(number string) string {
	return fmt.Sprintf("INSERT INTO {meta} VALUES (1, %d, 0, 0, 0, 0, 0, %s)", Version, number)
}

// holdsDefinition returns the columns and the primary key of the table holds.
func holdsDefinition() string {
	var span strings.Builder
	fmt.Fprintf(&span, "CASE WHEN state = %d THEN %d WHEN state = %d THEN %d", stateAmendment, spanAmendment, stateHeld, spanOpen)
	for class, limit := range spanLimits {
		fmt.Fprintf(&span, " WHEN ended - started <= %d THEN %d", limit.Microseconds(), class)
	}
	fmt.Fprintf(&span, " ELSE %d END", spanLongest)

	var holds strings.Builder
	for _, c := range columns {
		fmt.Fprintf(&holds, "%s %s NOT NULL, ", c.name, c.kind)
	}
	return holds.String() + "span integer GENERATED ALWAYS AS (" + span.String() + ") STORED, PRIMARY KEY (lock_key, token, owner)"
}
