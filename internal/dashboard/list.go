package dashboard

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

const pageSize = 50

type listView struct {
	Keys        int       `json:"keys"`
	Waiters     int       `json:"waiters"`
	LongestHold int64     `json:"longestHold"`
	LongestWait int64     `json:"longestWait"`
	Truncated   bool      `json:"truncated"`
	Page        int       `json:"page"`
	Pages       int       `json:"pages"`
	Rows        []rowView `json:"rows"`
}

type rowView struct {
	Key         string      `json:"key"`
	Limit       int         `json:"limit"`
	Holders     int         `json:"holders"`
	Oldest      *holderView `json:"oldest"`
	Waiters     int         `json:"waiters"`
	LongestWait int64       `json:"longestWait"`
	Match       *matchView  `json:"match"`
}

var orders = map[string]func(a, b *keyState) int{"waiters": byWaiters, "held": byHeld, "key": byKey}

func byKey(a, b *keyState) int     { return strings.Compare(a.Key, b.Key) }
func byHeld(a, b *keyState) int    { return cmp.Or(a.heldSince.Compare(b.heldSince), byKey(a, b)) }
func byWaiters(a, b *keyState) int { return cmp.Or(len(b.Waiters)-len(a.Waiters), byHeld(a, b)) }

type listQuery struct {
	prefix string
	search string
	order  func(a, b *keyState) int
	page   int
}

func parseListQuery(r *http.Request) (q listQuery, err error) {
	params := r.URL.Query()
	if q.order = orders[cmp.Or(params.Get("sort"), "waiters")]; q.order == nil {
		return q, apiconv.Invalidf("sort must be waiters, held or key")
	}
	if q.page, err = strconv.Atoi(cmp.Or(params.Get("page"), "1")); err != nil || q.page < 1 {
		return q, apiconv.Invalidf("page must be a positive number")
	}
	q.prefix, q.search = params.Get("prefix"), params.Get("search")
	return q, checkSearch(params)
}

func (d *Dashboard) listLocks(r *http.Request, client *access.Client) (*response[listView], error) {
	query, err := parseListQuery(r)
	if err != nil {
		return nil, err
	}
	found := d.selectKeys(r.Context(), client.Scope(query.prefix), query.search)
	view := newListView(found.keys, query, d.cfg.Backend.Properties())
	view.Truncated = found.truncated
	return &response[listView]{statusOf(d, client, found.readings...), view}, nil
}

func newListView(keys []*keyState, query listQuery, store driver.Properties) listView {
	v := listView{Keys: len(keys), Pages: max((len(keys)+pageSize-1)/pageSize, 1)}
	for _, k := range keys {
		v.Waiters += len(k.Waiters)
		v.LongestWait = max(v.LongestWait, k.longestWait())
		if len(k.Holders) > 0 {
			v.LongestHold = max(v.LongestHold, k.Holders[0].Held.Milliseconds())
		}
	}
	slices.SortFunc(keys, query.order)
	v.Page = min(query.page, v.Pages) // the list may have shrunk
	v.Rows = firstViews(keys[(v.Page-1)*pageSize:], pageSize, func(k *keyState) rowView { return newRowView(k, newSearch(query.search), store) })
	return v
}

func newRowView(k *keyState, s search, store driver.Properties) rowView {
	row := rowView{Key: k.Key, Limit: k.Limit, Holders: len(k.Holders), Waiters: len(k.Waiters), LongestWait: k.longestWait()}
	if len(k.Holders) > 0 {
		row.Oldest = new(k.holderView(k.Holders[0], store))
	}
	row.Match, _ = s.match(k)
	return row
}

func (k *keyState) longestWait() int64 {
	if len(k.Waiters) == 0 {
		return 0
	}
	return k.Waiters[0].Waiting.Milliseconds()
}

// firstViews converts at most limit items. The result is never nil, so JSON has an array.
func firstViews[T, V any](items []T, limit int, view func(T) V) []V {
	return append([]V{}, apiconv.Map(items[:min(len(items), limit)], view)...)
}
