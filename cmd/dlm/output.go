package main

import (
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode/utf16"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sharing"
)

// remaining formats the time left on a lock, or "-" if the store does not report it.
func remaining(h dlm.HolderInfo) string {
	if h.Remaining <= 0 {
		return "-"
	}
	return display.Round(h.Remaining).String()
}

// table writes aligned columns.
type table struct{ w *tabwriter.Writer }

func newTable(w io.Writer, columns ...string) *table {
	t := &table{tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)}
	t.row(columns...)
	return t
}

func (t *table) row(cells ...string) { fmt.Fprintln(t.w, strings.Join(cells, "\t")) }

var lockColumns = []string{"KEY", "HOLDER", "TOKEN", "MODE", "HELD", "REMAINING", "WAITING"}

// keyReport is a key as dlm ls, get and watch show it.
type keyReport struct {
	*dlm.LockInfo
	store    driver.Properties
	standbys []sharing.Standby // of the job that holds the key
}

// cell shows a holder or a waiter in a table.
func cell(p sharing.Party) string { return display.Quote(p.Cell()) }

// lock writes a row for each holder of a key, or one if there is none.
func (t *table) lock(info keyReport) {
	key, waiting := display.Quote(info.Key), strconv.Itoa(len(info.Waiters))
	for _, h := range info.Holders {
		holder := cell(sharing.DescribeHolder(h, info.store))
		t.row(key, holder, strconv.FormatInt(h.Token, 10), h.Mode.String(), display.Round(h.Held).String(), remaining(h), waiting)
	}
	if len(info.Holders) == 0 {
		t.row(key, "-", "-", "-", "-", "-", waiting)
	}
}

func (t *table) flush() error { return t.w.Flush() }

// The JSON forms. Tokens are text, since many programs read numbers as floating
// point; durations are whole milliseconds.
type (
	lockJSON struct {
		Time      string        `json:"time,omitempty"`
		Key       string        `json:"key"`
		Limit     int           `json:"limit"`
		Holders   []holderJSON  `json:"holders"`
		Waiters   []waiterJSON  `json:"waiters"`
		Standbys  []standbyJSON `json:"standbys,omitempty"`
		placeJSON               // only in dlm ls
	}
	holderJSON struct {
		Owner     string `json:"owner"`
		Token     string `json:"token"`
		Mode      string `json:"mode"`
		TTL       int64  `json:"ttl_ms"`
		Held      int64  `json:"held_ms"`
		Remaining int64  `json:"remaining_ms"`
		roleJSON
	}
	waiterJSON struct {
		Owner   string `json:"owner"`
		Mode    string `json:"mode"`
		Waiting int64  `json:"waiting_ms"`
		roleJSON
	}
	standbyJSON struct {
		Owner   string `json:"owner"`
		Waiting int64  `json:"waiting_ms"`
		roleJSON
	}
	// roleJSON is absent for an ordinary lock.
	roleJSON struct {
		Name string `json:"name,omitempty"`
		Role string `json:"role,omitempty"`
	}
	removedJSON struct {
		Key     string       `json:"key"`
		Removed []holderJSON `json:"removed"`
	}
)

func roleToJSON(p sharing.Party) roleJSON {
	if p.Role == "" {
		return roleJSON{}
	}
	return roleJSON{p.Name, p.Role}
}

func lockToJSON(info keyReport) lockJSON {
	out := lockJSON{Key: info.Key, Limit: info.Limit, Holders: holdersToJSON(info.Holders, info.store), Waiters: []waiterJSON{}}
	for _, w := range info.Waiters {
		role := roleToJSON(sharing.DescribeWaiter(w.Owner))
		out.Waiters = append(out.Waiters, waiterJSON{w.Owner, w.Mode.String(), w.Waiting.Milliseconds(), role})
	}
	for _, s := range info.standbys {
		out.Standbys = append(out.Standbys, standbyJSON{s.Owner, s.Waiting.Milliseconds(), roleToJSON(sharing.Describe(s.Owner))})
	}
	return out
}

func holdersToJSON(holders []dlm.HolderInfo, store driver.Properties) []holderJSON {
	out := []holderJSON{}
	for _, h := range holders {
		out = append(out, holderJSON{
			h.Owner, strconv.FormatInt(h.Token, 10), h.Mode.String(),
			h.TTL.Milliseconds(), h.Held.Milliseconds(), h.Remaining.Milliseconds(),
			roleToJSON(sharing.DescribeHolder(h, store)),
		})
	}
	return out
}

// writeJSON writes a value on one line. Unlike encoding/json, it escapes every
// unprintable character, such as the C1 and bidi controls that terminals obey.
func writeJSON(w io.Writer, v any) error {
	var raw, escaped strings.Builder
	enc := json.NewEncoder(&raw)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return err
	}
	for _, r := range raw.String() {
		if r == '\n' || strconv.IsPrint(r) {
			escaped.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&escaped, `\u%04x`, unit)
		}
	}
	_, err := io.WriteString(w, escaped.String())
	return err
}
