package dashboard

import (
	"context"
	"regexp"
	"strings"
)

// A shorter search would match the random part of some owners by chance.
const minRandomSearch = 8

// randomPart is that of an owner, which has the form LABEL/RANDOM[@CLIENT].
var randomPart = regexp.MustCompile(`/[A-Z2-7]{26,}(@[\w.-]+)?$`)

// search is a text in lower case. The empty search matches every key.
type search string

func newSearch(text string) search { return search(strings.ToLower(text)) }

func (s search) in(text string) bool { return strings.Contains(strings.ToLower(text), string(s)) }

// inOwner matches the owner as stored, and as the pages show it.
func (s search) inOwner(owner string) bool {
	stored := s.in(owner)
	if stored && len(s) >= minRandomSearch {
		return true
	}
	return (stored || strings.Contains(string(s), "@")) && s.in(randomPart.ReplaceAllString(owner, "$1"))
}

// matchView is the holder or waiter for which a search found a key.
type matchView struct {
	Role  string `json:"role"`
	Owner string `json:"owner"`
}

// match returns no view if the list shows the match anyway: in the key or its oldest holder.
func (s search) match(k *keyState) (_ *matchView, ok bool) {
	if s == "" || s.in(k.Key) {
		return nil, true
	}
	for i, h := range k.Holders {
		if s.inOwner(h.Owner) {
			if i == 0 {
				return nil, true
			}
			return &matchView{"holder", h.Owner}, true
		}
	}
	for _, w := range k.Waiters {
		if s.inOwner(w.Owner) {
			return &matchView{"waiter", w.Owner}, true
		}
	}
	return nil, false
}

// selection is the keys that a list shows, and the readings that they came from.
type selection struct {
	keys      []*keyState
	readings  []reading[sample]
	truncated bool
}

// selectKeys searches the keys under disjoint prefixes.
func (d *Dashboard) selectKeys(ctx context.Context, prefixes []string, text string) (found selection) {
	all, s := d.locks.start(&d.tasks).await(ctx), newSearch(text)
	add := func(part reading[sample], prefix, after string) {
		found.readings = append(found.readings, part)
		keys := part.value.under(prefix)
		for i := range keys {
			if _, ok := s.match(&keys[i]); ok && keys[i].Key > after {
				found.keys = append(found.keys, &keys[i])
			}
		}
	}
	for _, prefix := range prefixes {
		part := d.narrow(ctx, all, prefix)
		add(part, prefix, "")
		if part.value.covers(prefix) {
			continue
		}
		found.truncated = true
		// Beyond the sample, a store can only be searched by the start of a key.
		if text != prefix && strings.HasPrefix(text, prefix) {
			add(d.narrow(ctx, part, text), text, part.value.keys[len(part.value.keys)-1].Key)
		}
	}
	return found
}
