package sharing

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// maxKeyLen is dlm.MaxKeyLen.
const maxKeyLen = 512

var (
	queueSuffix = regexp.MustCompile(`/queue-[0-9a-f]{16}$`)
	// A tag comes between the caller's own label and the role, so that releases without
	// tags still recognize the role.
	countTag = regexp.MustCompile(`\+count:([0-9]{1,3})$`)
	rankTag  = regexp.MustCompile(`\+rank:[0-9a-f]{20}$`)
)

// QueueKey returns the key on which the callers that want these items, in any order, wait
// for their turn. It is the pool's own key if the name leaves no room for a suffix.
func QueueKey(pool string, items []string) string {
	hash := sha256.New()
	for _, item := range slices.Sorted(slices.Values(items)) {
		hash.Write([]byte(item + "\xff")) // UTF-8 never contains this byte
	}
	key := fmt.Sprintf("%s/queue-%x", pool, hash.Sum(nil)[:8])
	if len(key) > maxKeyLen {
		return pool
	}
	return key
}

// poolOfQueue is the inverse of QueueKey.
func poolOfQueue(key string) string { return queueSuffix.ReplaceAllString(key, "") }

// QueueRole returns the role of a caller that queues for count items.
func QueueRole(count int) string {
	if count == 1 {
		return PoolRole
	}
	return "+count:" + strconv.Itoa(count) + PoolRole
}

// Demand returns the number of items that the callers in a queue want in total.
func Demand(queue *driver.KeyInfo) (total int) {
	for _, owner := range owners(queue) {
		label, _ := parseOwner(owner)
		count := 1
		if match := countTag.FindStringSubmatch(label); match != nil {
			count, _ = strconv.Atoi(match[1]) // the pattern admits only small numbers
		}
		total += count
	}
	return total
}

// Rank returns the tag of a caller that waits for several items. Tags sort by time, and
// the nonce breaks ties.
func Rank(since time.Time, nonce uint32) string {
	return fmt.Sprintf("+rank:%012x%08x", max(since.UnixMilli(), 0), nonce)
}

// Outranked reports whether a caller with an earlier rank waits for an item.
func Outranked(rank string, item *driver.KeyInfo) bool {
	return slices.ContainsFunc(item.Waiters, func(w driver.WaiterInfo) bool {
		label, _ := parseOwner(w.Owner)
		other := rankTag.FindString(label)
		return other != "" && other < rank
	})
}
