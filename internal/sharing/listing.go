package sharing

import (
	"maps"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/driver"
)

// Pool is a pool as a listing shows it. Its free items are not in the store.
type Pool struct {
	Name string
	// Waiting is the number of callers that do not have all their items yet.
	Waiting int
	// Queues are the keys on which they wait.
	Queues []string
	// Items are the held items, in the order of the listing.
	Items []Item
}

// Item is a held item of a pool.
type Item struct {
	Name, Key string
	// Holder is the label of the item's lock, without its role.
	Holder string
	// OutOfService reports that the key was locked directly, not through the pool.
	OutOfService bool
}

// Pools returns the pools that have a holder or a waiter in a listing, sorted by name.
func Pools(list []driver.KeyInfo) []Pool {
	pools := map[string]*Pool{}
	poolOf := make([]string, len(list)) // for each key that a role shows to be an item
	mostSlashes := map[string]int{}     // in the name of such an item, by pool
	for i := range list {
		info := &list[i]
		if name := poolOfItem(info); name != "" {
			poolOf[i] = name
			ensure(pools, name)
			mostSlashes[name] = max(mostSlashes[name], strings.Count(info.Key[len(name)+1:], "/"))
		}
		if n := countRole(info, "pool"); n > 0 {
			pool := ensure(pools, poolOfQueue(info.Key))
			pool.Waiting += n
			pool.Queues = append(pool.Queues, info.Key)
		}
	}
	for i, info := range list {
		name := poolOf[i]
		if name == "" {
			name = poolByPrefix(pools, mostSlashes, info.Key)
		}
		if pools[name] == nil || len(info.Holders) == 0 {
			continue
		}
		owner := info.Holders[0].Owner
		_, r := parseOwner(owner)
		if r.name == "pool" { // a queue
			continue
		}
		item := Item{Name: info.Key[len(name)+1:], Key: info.Key, Holder: Describe(owner).Name, OutOfService: r.name != "item"}
		pools[name].Items = append(pools[name].Items, item)
	}
	var sorted []Pool
	for _, name := range slices.Sorted(maps.Keys(pools)) {
		sorted = append(sorted, *pools[name])
	}
	return sorted
}

// poolByPrefix returns the pool of a key that may be an item which is out of service, or "".
// The item's name must have no more slashes than another of that pool.
func poolByPrefix(pools map[string]*Pool, mostSlashes map[string]int, key string) string {
	name := trimSegments(key, 1)
	for slashes := 0; name != ""; slashes++ {
		if pools[name] != nil && slashes <= mostSlashes[name] {
			return name
		}
		name = trimSegments(name, 1)
	}
	return ""
}

func ensure(pools map[string]*Pool, name string) *Pool {
	if pools[name] == nil {
		pools[name] = &Pool{Name: name}
	}
	return pools[name]
}

// poolOfItem returns the pool through which a key is held or awaited, or "".
func poolOfItem(info *driver.KeyInfo) string {
	for _, r := range roles(info) {
		if r.name == "item" {
			return trimSegments(info.Key, int(r.number)+1)
		}
	}
	return ""
}

func countRole(info *driver.KeyInfo, name string) (n int) {
	for _, r := range roles(info) {
		if r.name == name {
			n++
		}
	}
	return n
}

// roles returns the roles of a key's holders and waiters.
func roles(info *driver.KeyInfo) (all []role) {
	for _, owner := range owners(info) {
		_, r := parseOwner(owner)
		all = append(all, r)
	}
	return all
}

// owners returns the values of a key's holders and waiters.
func owners(info *driver.KeyInfo) (all []string) {
	for _, h := range info.Holders {
		all = append(all, h.Owner)
	}
	for _, w := range info.Waiters {
		all = append(all, w.Owner)
	}
	return all
}

// trimSegments removes the last n slashes of a key and what follows them. It returns ""
// if the key has fewer.
func trimSegments(key string, n int) string {
	for range n {
		key = key[:max(strings.LastIndexByte(key, '/'), 0)]
	}
	return key
}
