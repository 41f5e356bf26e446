package sharing

import (
	"time"

	"github.com/go-dlm/dlm/driver"
)

// StandbySuffix follows a tick's key in the key that its standbys lock in order to be
// listed. It is no longer than [TTLCheckSuffix], for which a tick's key has room.
const StandbySuffix = "/standbys"

// StandbyRole is the role of such a lock.
const StandbyRole = "+standby"

// Standby is a host that would take over a tick.
type Standby struct {
	Owner   string
	Waiting time.Duration
}

// IsStandby reports whether a lock's value has [StandbyRole].
func IsStandby(owner string) bool {
	_, r := parseOwner(owner)
	return r.name == "standby"
}

// StandbyKey returns the key that lists the standbys of a running job. It returns false if
// no such job holds the given key.
func StandbyKey(tick *driver.KeyInfo, store driver.Properties) (string, bool) {
	if len(tick.Holders) == 0 || len(tick.Key+StandbySuffix) > maxKeyLen {
		return "", false
	}
	_, state := TickHolder(tick.Holders, store)
	return tick.Key + StandbySuffix, state == Running
}

// Standbys returns the standbys on a [StandbyKey]. On a store without shared locks, all
// but one of them are waiters.
func Standbys(info *driver.KeyInfo) (all []Standby) {
	for _, h := range info.Holders {
		if IsStandby(h.Owner) {
			all = append(all, Standby{h.Owner, h.Held})
		}
	}
	for _, w := range info.Waiters {
		if IsStandby(w.Owner) {
			all = append(all, Standby{w.Owner, w.Waiting})
		}
	}
	return all
}
