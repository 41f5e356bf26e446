package lockrules

import (
	"slices"
	"sort"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// DefaultListLimit is how many keys List returns if the caller sets no limit.
const DefaultListLimit = 1000

// ListStart returns the lowest key that [driver.Inspector.List] may return.
func ListStart(prefix, after string) string { return max(prefix, after+"\x00") }

// Describe builds a key's description from the result of [Table.Records].
func Describe(key string, records []*Record, now time.Duration) driver.KeyInfo {
	info := driver.KeyInfo{Key: key}
	if len(records) > 0 {
		info.Limit = records[0].Limit
	}
	grants := sort.Search(len(records), func(i int) bool { return records[i].Status != Granted })
	info.Holders, info.Waiters = slices.Grow(info.Holders, grants), slices.Grow(info.Waiters, len(records)-grants)
	for _, r := range records {
		if r.Status == Granted {
			info.Holders = append(info.Holders, r.holderInfo(now))
		} else {
			info.Waiters = append(info.Waiters, driver.WaiterInfo{Owner: r.Owner, Mode: r.Mode, Waiting: now - r.Since})
		}
	}
	return info
}

func (r *Record) holderInfo(now time.Duration) driver.HolderInfo {
	return driver.HolderInfo{
		Owner: r.Owner, Token: r.ID, Mode: r.Mode, TTL: r.TTL, Held: now - r.Since, Remaining: r.Expires - now,
	}
}
