package dashboard

import (
	"cmp"
	"errors"
	"net/http"
	"net/url"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/sharing"
)

const maxCursorLen = 4096

// journalResponse is a part of a page that comes from the journal. Pages request it
// apart from the live locks, so that neither depends on the other.
type journalResponse[T any] struct {
	Enabled bool   `json:"enabled"` // whether there is a journal
	Error   string `json:"error"`
	Data    *T     `json:"data"` // nil without a journal, or after an error
}

// journalEndpoint serves a view of the holds that the request selects and the client
// may see. adjust sets the parts of the query that the view depends on.
func journalEndpoint[T any](d *Dashboard, adjust func(*history.Query), view func(journalResult) T) http.Handler {
	return endpoint(func(r *http.Request, client *access.Client) (*journalResponse[T], error) {
		q, err := parseHistoryQuery(r.URL.Query(), client)
		if err != nil {
			return nil, err
		}
		adjust(&q)
		result := d.readJournal(r, client, q)
		switch {
		case errors.Is(result.err, errors.ErrUnsupported):
			return &journalResponse[T]{}, nil
		case result.err != nil:
			return &journalResponse[T]{Enabled: true, Error: describeError(client, result.err)}, nil
		}
		return &journalResponse[T]{Enabled: true, Data: new(view(result))}, nil
	})
}

func (d *Dashboard) readJournal(r *http.Request, client *access.Client, q history.Query) journalResult {
	// To the journal, no prefixes mean all keys.
	if len(q.Prefixes) == 0 {
		return journalResult{at: time.Now()}
	}
	if q.Prefixes[0] == "" {
		q.Prefixes = nil
	}
	result := d.journal.read(r.Context(), client.Name, q)
	if !seesAllKeys(client) {
		result.Gaps = apiconv.Map(result.Gaps, func(g history.Gap) history.Gap {
			g.Holds = 0 // it counts other clients' holds
			return g
		})
	}
	return result
}

func parseHistoryQuery(params url.Values, client *access.Client) (q history.Query, err error) {
	q = history.Query{
		Key: params.Get("key"), Prefixes: client.Scope(params.Get("prefix")), Search: sharing.SearchText(params.Get("search")),
		Lost: params.Get("lost") == "1", After: params.Get("after"),
	}
	if params.Has("key") {
		if err := client.Authorize(access.Read, q.Key); err != nil {
			return q, err
		}
	}
	if q.Since, err = parseTime(params.Get("since")); err != nil {
		return q, err
	}
	if q.Until, err = parseTime(params.Get("until")); err != nil {
		return q, err
	}
	if !q.Until.IsZero() {
		q.Until = endOfUnit(q.Until)
		if q.Until.Before(q.Since) {
			return q, apiconv.Invalidf("the period ends before it starts")
		}
	}
	return q, cmp.Or(checkSearch(params), apiconv.CheckText("after", q.After, maxCursorLen))
}

// endOfUnit returns the last instant of the minute or second that t names, as dlm history
// understands a time. A browser does not tell 14:29 from 14:29:00, so both are the minute.
func endOfUnit(t time.Time) time.Time {
	unit := time.Second
	if t.Equal(t.Truncate(time.Minute)) {
		unit = time.Minute
	}
	return t.Truncate(unit).Add(unit - 1)
}

func checkSearch(params url.Values) error {
	return cmp.Or(apiconv.CheckText("prefix", params.Get("prefix"), dlm.MaxKeyLen), apiconv.CheckText("search", params.Get("search"), dlm.MaxKeyLen))
}

// parseTime returns the zero time for "". UTC makes equal times equal in the cache.
func parseTime(text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	t, err := time.Parse(time.RFC3339, text)
	if err != nil || t.Year() < 1970 || t.Year() > 2200 {
		return time.Time{}, apiconv.Invalidf("%.40q is not a time from 1970 to 2200 in the form 2026-01-31T03:12:00Z", text)
	}
	return t.UTC(), nil
}
