package dashboard

import (
	"net/http"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/shard"
	"github.com/go-dlm/dlm/internal/sharing"
)

const (
	maxShared = 50  // pools on the page, and also groups
	maxParts  = 256 // items of a pool, or members of a group
)

// sharingView is the pools and the shard groups that are in use.
type sharingView struct {
	Pools  []poolView  `json:"pools"`
	Groups []groupView `json:"groups"`
	// More reports that others may exist: the sample is cut off, or the page is full.
	More bool `json:"more"`
}

type poolView struct {
	Name      string     `json:"name"`
	Waiting   int        `json:"waiting"`
	Items     []itemView `json:"items"`
	ItemCount int        `json:"itemCount"`
	// Partial reports that some of its keys are beyond the sample or the client's prefixes.
	Partial bool `json:"partial"`
}

type itemView struct {
	Name         string `json:"name"`
	Key          string `json:"key"`
	Holder       string `json:"holder"`
	OutOfService bool   `json:"outOfService"`
}

type groupView struct {
	Name        string       `json:"name"`
	Shards      int          `json:"shards"`
	Members     []memberPart `json:"members"`
	MemberCount int          `json:"memberCount"`
	// Unowned is nil if some of the group's keys are beyond the sample or the client's
	// prefixes. A shard that is missing from the listing may then have an owner.
	Unowned *shardsView `json:"unowned"`
}

// memberPart is a member of a shard group, and the shards that it holds.
type memberPart struct {
	ID      string     `json:"id"`
	Leaving bool       `json:"leaving"`
	Shards  shardsView `json:"shards"`
	Waiting bool       `json:"waiting,omitempty"`
	Failing bool       `json:"failing,omitempty"`
	// FailingShards are those of Shards that are known to fail.
	FailingShards shardsView `json:"failingShards,omitzero"`
}

type shardsView struct {
	Count  int    `json:"count"`
	Ranges string `json:"ranges"` // such as "0-3, 7", or names
}

// listing is the sampled keys under disjoint prefixes.
type listing struct {
	keys     []driver.KeyInfo
	prefixes []string
	readings []reading[sample] // one for each prefix
}

// hasAll reports whether the listing has every key from first to the last that begins with prefix.
func (l *listing) hasAll(first, prefix string) bool {
	i := slices.IndexFunc(l.prefixes, func(p string) bool { return strings.HasPrefix(first, p) })
	return i >= 0 && l.readings[i].value.covers(prefix)
}

func (d *Dashboard) getSharing(r *http.Request, client *access.Client) (*response[sharingView], error) {
	params := r.URL.Query()
	if err := checkSearch(params); err != nil {
		return nil, err
	}
	all := d.locks.start(&d.tasks).await(r.Context())
	l := listing{prefixes: client.Scope(params.Get("prefix"))}
	for _, prefix := range l.prefixes {
		part := d.narrow(r.Context(), all, prefix)
		l.readings = append(l.readings, part)
		for _, k := range part.value.under(prefix) {
			l.keys = append(l.keys, k.KeyInfo)
		}
	}
	return &response[sharingView]{statusOf(d, client, l.readings...), l.view()}, nil
}

func (l *listing) view() sharingView {
	pools, groups := sharing.Pools(l.keys), firstGroups(l.keys, maxShared+1)
	cutOff := slices.ContainsFunc(l.prefixes, func(p string) bool { return !l.hasAll(p, p) })
	return sharingView{
		Pools:  firstViews(pools, maxShared, l.poolView),
		Groups: firstViews(groups, maxShared, l.groupView),
		More:   cutOff || max(len(pools), len(groups)) > maxShared,
	}
}

// firstGroups returns the first n groups of a listing. It hides the members of the others,
// because describing a group costs time for each of its shards, even if none is held.
func firstGroups(keys []driver.KeyInfo, n int) []shard.Group {
	return shard.Groups(slices.DeleteFunc(slices.Clone(keys), func(info driver.KeyInfo) bool {
		if !shard.HasMembers(info) {
			return false
		}
		n--
		return n < 0
	}))
}

func (l *listing) poolView(p sharing.Pool) poolView {
	return poolView{
		Name: p.Name, Waiting: p.Waiting, ItemCount: len(p.Items), Partial: !l.hasAll(p.Name, p.Name+"/"),
		Items: firstViews(p.Items, maxParts, func(item sharing.Item) itemView { return itemView(item) }),
	}
}

func (l *listing) groupView(g shard.Group) groupView {
	v := groupView{Name: g.Name, Shards: g.Shards, MemberCount: len(g.Members)}
	v.Members = firstViews(g.Members, maxParts, func(m shard.Member) memberPart {
		return memberPart{
			ID: m.ID, Leaving: m.Leaving, Waiting: m.Waiting, Failing: m.Failing,
			Shards: newShardsView(g, m.Shards), FailingShards: newShardsView(g, m.FailingShards),
		}
	})
	if prefix := g.Name + "/"; l.hasAll(prefix, prefix) {
		v.Unowned = new(newShardsView(g, g.Unowned))
	}
	return v
}

// newShardsView describes ascending shards.
func newShardsView(g shard.Group, shards []int) shardsView {
	return shardsView{len(shards), strings.Join(g.Ranges(shards), ", ")}
}
