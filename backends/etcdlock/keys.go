package etcdlock

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// Each holder or waiter has one key, its ticket:
//
//	PREFIX KEY NUL LIMIT / MODE / SLOT
//
// The mode is x or s. A NUL in KEY is stored as NUL 0xFF, so names sort like lock
// keys. Each limit has its own range, so comparisons can detect another limit.
//
// A slot is the backend's random name and a number. Slots are reused, because a
// range read visits every name since the last compaction. A name therefore does
// not identify a ticket: every write compares the create revision.
//
// The value has five fields, separated by spaces: format version, length of the
// owner, owner, TTL in milliseconds, and Unix time of creation in milliseconds.
//
// Each lease has a guard key: PREFIX NUL s / LEASE.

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
	tickets.Kind
	name  string
	key   string
	rev   int64 // create revision
	mod   int64 // revision of the last write
	lease clientv3.LeaseID
	value // zero, if it cannot be read
}

// parseTicket returns false if the key is not the name of a ticket.
func parseTicket(prefix string, kv *mvccpb.KeyValue) (ticket, bool) {
	t := ticket{name: string(kv.Key), rev: kv.CreateRevision, mod: kv.ModRevision, lease: clientv3.LeaseID(kv.Lease)}
	rest, ok := strings.CutPrefix(t.name, prefix)
	end := strings.Index(strings.ReplaceAll(rest, escapedNUL, "__"), separator) // the first unescaped NUL
	parts := strings.SplitN(rest[end+1:], "/", 3)
	if !ok || end < 1 || len(parts) != 3 {
		return ticket{}, false
	}
	limit, err := strconv.Atoi(parts[0])
	if err != nil || limit < 1 || strconv.Itoa(limit) != parts[0] {
		return ticket{}, false
	}
	t.key, t.Limit = strings.ReplaceAll(rest[:end], escapedNUL, "\x00"), limit
	t.value, _ = parseValue(kv.Value)
	if parts[1] == "s" {
		t.Mode = driver.Shared
		return t, limit == 1
	}
	return t, parts[1] == "x"
}

// findOwner returns the index of an owner's ticket with a create revision, or with
// any if rev is 0. It returns -1 if there is none.
func findOwner(list []ticket, owner string, rev int64) int {
	return slices.IndexFunc(list, func(t ticket) bool { return t.owner == owner && (rev == 0 || t.rev == rev) })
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

// ticketsAmong parses keys, and skips those that are not tickets.
func ticketsAmong(prefix string, kvs []*mvccpb.KeyValue) []ticket {
	list := make([]ticket, 0, len(kvs)+1)
	for _, kv := range kvs {
		if t, ok := parseTicket(prefix, kv); ok {
			list = append(list, t)
		}
	}
	return list
}

// value is what the key of a ticket holds.
type value struct {
	owner string
	ttl   time.Duration
	made  time.Time
}

func (v value) String() string {
	return fmt.Sprintf("%s %d %s %d %d", formatVersion, len(v.owner), v.owner, v.ttl.Milliseconds(), v.made.UnixMilli())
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
