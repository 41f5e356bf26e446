package etcdlock

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
)

// A ticket, granted or waiting, is one key:
//
//	dlm/ KEY NUL LIMIT / MODE / SLOT
//
// with the mode x or s, and a NUL within KEY doubled to NUL 0xFF, so that the
// keys in etcd sort like those of the locks. All that decides who may hold a lock
// is in the key and its create revision; and callers who agree have a range of
// their own, so that one comparison finds those who do not.
//
// A slot is a random name of the backend and a number. It is used again when the
// ticket that was there is gone, since until the history is compacted etcd walks
// over all keys of a range that ever were, and one name counts once. So a name does
// not say whose ticket it is, nor that it is the same as before: the owner in the value
// does, or the create revision. What deletes or rewrites a ticket compares one of these.
//
// The value is text: the version of the format, the length of the owner, the owner,
// the TTL in milliseconds, and the time at which it was made in milliseconds since
// 1970, with spaces between.
//
// What begins with the prefix and NUL s / belongs to a lease of a backend, and
// tells by its end that the lease has ended.

const (
	formatVersion  = "2"
	separator      = "\x00"
	escapedNUL     = "\x00\xff"
	sessionSection = "\x00s/"
)

func escape(key string) string { return strings.ReplaceAll(key, "\x00", escapedNUL) }

// lockBase begins all keys of a lock, and lockEnd comes behind them.
func lockBase(prefix, key string) string { return prefix + escape(key) + separator }
func lockEnd(prefix, key string) string  { return prefix + escape(key) + escapedNUL }

// limitBase begins all keys of a lock whose owners ask for this limit.
func limitBase(prefix, key string, limit int) string {
	return lockBase(prefix, key) + strconv.Itoa(limit) + "/"
}

func modeBase(prefix, key string, limit int, mode driver.Mode) string {
	letter := "x/"
	if mode == driver.Shared {
		letter = "s/"
	}
	return limitBase(prefix, key, limit) + letter
}

func ticketName(prefix, key string, limit int, mode driver.Mode, slot string) string {
	return modeBase(prefix, key, limit, mode) + slot
}

// after is the end of the range of all that begins with base.
func after(base string) string { return clientv3.GetPrefixRangeEnd(base) }

// ticket is one key of a lock.
type ticket struct {
	name  string
	key   string
	mode  driver.Mode
	limit int
	rev   int64 // create revision
	mod   int64 // revision of the last write
	lease clientv3.LeaseID
	value // zero, if it cannot be read
}

// parseTicket reads a key with its value. It returns false if it is no ticket.
func parseTicket(prefix string, kv *mvccpb.KeyValue) (ticket, bool) {
	rest, ok := bytes.CutPrefix(kv.Key, []byte(prefix))
	if !ok {
		return ticket{}, false
	}
	end := 0
	for ; end < len(rest); end++ {
		if rest[end] != 0 {
			continue
		}
		if end+1 < len(rest) && rest[end+1] == 0xff {
			end++
			continue
		}
		break
	}
	if end == 0 || end >= len(rest) {
		return ticket{}, false
	}
	t := ticket{
		name: string(kv.Key), key: strings.ReplaceAll(string(rest[:end]), escapedNUL, "\x00"),
		rev: kv.CreateRevision, mod: kv.ModRevision, lease: clientv3.LeaseID(kv.Lease),
	}
	parts := strings.SplitN(string(rest[end+1:]), "/", 3)
	if len(parts) != 3 {
		return ticket{}, false
	}
	limit, err := strconv.Atoi(parts[0])
	if err != nil || limit < 1 || strconv.Itoa(limit) != parts[0] {
		return ticket{}, false
	}
	t.limit = limit
	t.value, _ = parseValue(kv.Value)
	switch {
	case parts[1] == "x":
	case parts[1] == "s" && limit == 1:
		t.mode = driver.Shared
	default:
		return ticket{}, false
	}
	return t, true
}

// parseTickets parses the keys of one lock. A key or value in an unknown format is
// an error: it may be a grant of a newer release.
func parseTickets(prefix string, kvs []*mvccpb.KeyValue) ([]ticket, error) {
	list := make([]ticket, 0, len(kvs)+1)
	for _, kv := range kvs {
		t, ok := parseTicket(prefix, kv)
		if !ok || t.made.IsZero() {
			return nil, problem(ProblemForeign, nil,
				"%q is not a lock record of format %s; upgrade dlm, or use another prefix if dlm did not write it", kv.Key, formatVersion)
		}
		list = append(list, t)
	}
	return list, nil
}

// ticketsAmong reads the keys of one lock, and passes over what is no ticket.
func ticketsAmong(prefix string, kvs []*mvccpb.KeyValue) []ticket {
	list := make([]ticket, 0, len(kvs)+1)
	for _, kv := range kvs {
		if t, ok := parseTicket(prefix, kv); ok {
			list = append(list, t)
		}
	}
	return list
}

// holders is how many tickets at the beginning of a list, in the order of their
// creation, hold the lock: as many as may hold it together. Nothing has to be
// written for the next to hold it when one of them is gone.
func holders(list []ticket) int {
	switch {
	case len(list) == 0:
		return 0
	case list[0].limit > 1:
		return min(list[0].limit, len(list))
	case list[0].mode == driver.Exclusive:
		return 1
	}
	n := 0
	for n < len(list) && list[n].mode == driver.Shared {
		n++
	}
	return n
}

// value is what the key of a ticket holds.
type value struct {
	owner string
	ttl   time.Duration
	made  time.Time
}

// ownerPart begins the values of an owner's tickets, and of nobody else's.
func ownerPart(owner string) string {
	return formatVersion + " " + strconv.Itoa(len(owner)) + " " + owner + " "
}

func (v value) String() string {
	return fmt.Sprintf("%s%d %d", ownerPart(v.owner), v.ttl.Milliseconds(), v.made.UnixMilli())
}

func parseValue(b []byte) (v value, ok bool) {
	rest, ok := strings.CutPrefix(string(b), formatVersion+" ")
	length, rest, _ := strings.Cut(rest, " ")
	n, err := strconv.Atoi(length)
	if !ok || err != nil || n < 0 || n >= len(rest) || rest[n] != ' ' {
		return value{}, false
	}
	ttlText, madeText, _ := strings.Cut(rest[n+1:], " ")
	ttl, err1 := strconv.ParseInt(ttlText, 10, 64)
	made, err2 := strconv.ParseInt(madeText, 10, 64)
	if err1 != nil || err2 != nil {
		return value{}, false
	}
	return value{rest[:n], time.Duration(ttl) * time.Millisecond, time.UnixMilli(made)}, true
}

// class is the TTL of the lease that a lock with this TTL shares with others:
// the next full second, and for long ones up to a tenth more, so that there are
// few.
func class(ttl time.Duration) int64 {
	secs := int64((ttl + time.Second - 1) / time.Second)
	for _, step := range []int64{86400, 3600, 600, 60, 10, 5} {
		if secs >= 12*step {
			return (secs + step - 1) / step * step
		}
	}
	return max(secs, 1)
}

func sortByCreation(list []ticket) {
	slices.SortFunc(list, func(a, b ticket) int { return cmp.Compare(a.rev, b.rev) })
}
