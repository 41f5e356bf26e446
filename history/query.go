package history

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Reader answers queries. It is safe for concurrent use.
type Reader interface {
	History(ctx context.Context, q Query) (Page, error)
}

// The bounds of [Query.Limit].
const (
	DefaultLimit = 100
	MaxLimit     = 1000
)

// Query selects the holds that match all its nonzero fields.
type Query struct {
	// Key is the whole key.
	Key string
	// Prefixes lists prefixes of which the key has one.
	Prefixes []string
	// Holder is any part of the owner or the client's name, in any case. Spaces between
	// words also match an underscore, which the command stores in their place.
	Holder string
	// Search is any part of the key, in any case, or what Holder matches.
	Search string
	// Since and Until select the holds that lasted for any part of that period, both ends
	// included. Equal values select an instant.
	Since, Until time.Time
	// Lost selects the holds that are [Hold.Abnormal].
	Lost bool
	// Limit bounds the holds of a page. Zero means [DefaultLimit].
	Limit int
	// After is the [Page.Next] of the previous page.
	After string
	// Recorders has the [Options.Name] of each complete recorder of the store, such as the IDs
	// of a cluster's nodes. It selects no holds. If it is set, other recorders prove nothing
	// about the gaps and [Page.Complete], because they may record another store.
	// A daemon ignores it, and names its own nodes.
	Recorders []string
}

// Validate returns an error that matches dlm.ErrInvalid if no journal can answer the query.
func (q Query) Validate() error {
	switch {
	case q.Limit < 0 || q.Limit > MaxLimit:
		return invalidError{fmt.Errorf("the limit is %d, must be between 1 and %d", q.Limit, MaxLimit)}
	case !q.Until.IsZero() && q.Since.After(q.Until):
		return invalidError{errors.New("the period ends before it starts")}
	case q.After != "":
		_, err := ParseCursor(q.After)
		return err
	}
	return nil
}

// Page is a part of the result of a query.
type Page struct {
	// Holds has the latest start first.
	Holds []Hold
	// Gaps lists where the period that this page covers may have further holds, latest first.
	Gaps []Gap
	// Next continues the query, or is empty on the last page.
	Next string
	// Complete reports that, outside the gaps, the journal has every hold of the store.
	// Otherwise it has only those of the programs that write to it. A journal does not name
	// its store: if several may share it, query the store's recorder or set [Query.Recorders].
	Complete bool
}

// GapKind says why holds were not recorded.
type GapKind string

const (
	// GapCounted means that short, released holds were counted instead of listed.
	GapCounted GapKind = "counted"
	// GapDropped means that records were dropped, because the journal failed or was too slow.
	GapDropped GapKind = "dropped"
	// GapOffline means that the recorder did not run or did not see the store's changes, or that
	// holders could not reach it. A hold that is shown during the gap may have ended by then.
	GapOffline GapKind = "offline"
	// GapBefore is the time before the journal's records start: it did not exist yet, or
	// has deleted them.
	GapBefore GapKind = "before"
)

// Gap is a period in which the absence of a record proves nothing.
type Gap struct {
	Kind GapKind
	// From is zero for GapBefore.
	From, To time.Time
	// Holds is how many holds are missing, of all keys. It is 0 if that is unknown.
	Holds int64
}
