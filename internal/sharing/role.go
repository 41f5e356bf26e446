package sharing

import (
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// TTLCheckSuffix follows a tick's key in the key on which its runner tries a TTL as long
// as the window.
const TTLCheckSuffix = "/ttl-check"

// PoolRole is the role of a caller in a pool's queue.
const PoolRole = "+pool"

// OnceRole is the role of a run with a minimum hold.
const OnceRole = "+once"

// ItemKey returns the key of a pool's item.
func ItemKey(pool, item string) string { return pool + "/" + item }

// ItemRole returns the role of a lock on an item. It counts the item's slashes, so
// that a reader can tell where the pool's name ends in the key.
func ItemRole(item string) string {
	if n := strings.Count(item, "/"); n > 0 {
		return "+item:" + strconv.Itoa(n)
	}
	return "+item"
}

// RunRole returns the role of a tick's runner. The window is a whole number of seconds.
func RunRole(window time.Duration, tookOver bool) string {
	name := "+run:"
	if tookOver {
		name = "+takeover:"
	}
	return name + strconv.FormatInt(int64(window/time.Second), 10) + "s"
}

// role is a parsed role. The zero role is that of a plain lock.
type role struct {
	name   string // "pool", "item", "once", "run", "takeover" or "standby"
	number int64  // the slashes of an item, or the seconds of a window
}

var rolePattern = regexp.MustCompile(`\+(?:(pool|item|once|standby)|(item):([0-9]{1,3})|(run|takeover):([0-9]{1,9})s)$`)

// parseOwner splits a lock's value into the caller's own label and the role.
func parseOwner(owner string) (label string, r role) {
	label = owner
	if i := strings.LastIndexByte(owner, '/'); i >= 0 {
		label = owner[:i]
	}
	match := rolePattern.FindStringSubmatch(label)
	if match == nil {
		return label, role{}
	}
	// Only the groups of one alternative are not empty.
	r.name = match[1] + match[2] + match[4]
	r.number, _ = strconv.ParseInt(match[3]+match[5], 10, 64) // 0 if the role has no number
	return strings.TrimSuffix(label, match[0]), r
}

// Tick is what a holder of a scheduled job's key means to a standby.
type Tick uint8

// The states of a tick whose key is held.
const (
	// Blocked is a lock that is no run of the job. The tick is still to be run when it ends.
	Blocked Tick = iota
	// Claimed is a run with a minimum hold. Its end does not tell whether the job has
	// finished, so nobody may take it over.
	Claimed
	// Running is a runner that has not finished.
	Running
	// Finished is a runner that has extended its lease to the window in its role.
	Finished
)

// maxRounding is by how much a store can round a lease's remaining time up.
const maxRounding = time.Second

// TickState returns the state of the tick whose key has this holder.
func TickState(holder driver.HolderInfo) Tick {
	_, r := parseOwner(holder.Owner)
	switch {
	case r.name == "once":
		return Claimed
	case r.name != "run" && r.name != "takeover":
		return Blocked
	case holder.TTL >= time.Duration(r.number)*time.Second:
		return Finished
	case holder.Remaining > holder.TTL+maxRounding:
		// A renewal that arrives after the extension leaves the expiry, but some stores record its TTL.
		return Finished
	}
	return Running
}

// TookOver reports whether a lock's value is that of a runner which replaced another.
func TookOver(owner string) bool {
	_, r := parseOwner(owner)
	return r.name == "takeover"
}
