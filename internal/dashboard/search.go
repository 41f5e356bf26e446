package dashboard

import (
	"context"
	"regexp"
	"strings"

	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/sharing"
)

// A shorter search would match the random part of some owners by chance.
const minRandomSearch = 8

// randomPart is that of an owner, which has the form LABEL/RANDOM[@CLIENT].
var randomPart = regexp.MustCompile(`/[A-Z2-7]{26,}(@[\w.-]+)?$`)

// search is a text in lower case. The empty search matches every key.
type search struct {
	text  string
	label string // text as the command stores it in a label
}

func newSearch(text string) search {
	text = strings.ToLower(text)
	return search{text, setting.Label(text)}
}

func contains(text, part string) bool { return strings.Contains(strings.ToLower(text), part) }

func (s search) inOwner(owner string) bool {
	if s.inValue(owner) {
		return true
	}
	if !strings.ContainsAny(owner, "+~") { // it has no role; this check is faster than Describe
		return false
	}
	p := sharing.Describe(owner)
	return s.inValue(p.Value()) || strings.Contains(p.Role, s.text)
}

func (s search) inValue(owner string) bool {
	return ownerContains(owner, s.text) || s.label != s.text && s.label != "" && ownerContains(owner, s.label)
}

// ownerContains matches the owner as stored, and as the pages show it.
func ownerContains(owner, part string) bool {
	stored := contains(owner, part)
	if stored && len(part) >= minRandomSearch {
		return true
	}
	return (stored || strings.Contains(part, "@")) && contains(randomPart.ReplaceAllString(owner, "$1"), part)
}

// matchView is the holder or waiter for which a search found a key.
type matchView struct {
	Role  string     `json:"role"`
	Owner string     `json:"owner"`
	Party *partyView `json:"party,omitempty"`
}

// match returns no view if the list shows the match anyway: in the key or its oldest holder.
func (s search) match(k *keyState) (_ *matchView, ok bool) {
	if s.text == "" || contains(k.Key, s.text) {
		return nil, true
	}
	for i, h := range k.Holders {
		if s.inOwner(h.Owner) {
			if i == 0 {
				return nil, true
			}
			return &matchView{"holder", h.Owner, newPartyView(sharing.Describe(h.Owner))}, true
		}
	}
	for _, w := range k.Waiters {
		if s.inOwner(w.Owner) {
			return &matchView{"waiter", w.Owner, newPartyView(sharing.DescribeWaiter(w.Owner))}, true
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
