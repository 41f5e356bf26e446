package shard

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"strconv"
	"strings"
	"time"
)

const (
	// MaxShards bounds the size of a group. A new member reads every shard's key.
	MaxShards = 1 << 14
	// MaxIDLen leaves room for the rest of a label, which can have 128 bytes.
	MaxIDLen = 100
	// Named stands for the number of shards in a group whose shards have names.
	Named = -1

	membersSuffix = "/members"
	shardsInfix   = "/shards/"
	shardsField   = "shards="
	leavingField  = "leaving"
	waitingField  = "waiting"
	failingField  = "failing"
	offerField    = "offer="
	delayField    = "delay="
	digestLen     = 12
	nonceLen      = 8
	nonceAlphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567" // that of rand.Text

	// namedField marks the membership in a group with named shards. Releases without such
	// groups read it as an unusual number of shards, so their members refuse to join.
	namedField = shardsField + "+16381"
)

// MembersKey returns the key on which each member of a group holds a shared lock.
func MembersKey(group string) string { return group + membersSuffix }

// Key returns the key of a numbered shard.
func Key(group string, shard int) string { return NamedKey(group, strconv.Itoa(shard)) }

// NamedKey returns the key of a shard. The name of a numbered shard is its number.
func NamedKey(group, shard string) string { return group + shardsInfix + shard }

// Digest identifies a shard in a label, which has no room for every name.
type Digest string

// DigestOf returns the digest of a shard's name.
func DigestOf(shard string) Digest {
	sum := sha256.Sum256([]byte(shard))
	return Digest(base32.StdEncoding.EncodeToString(sum[:])[:digestLen])
}

// Name identifies one membership, and is the label of its shards' locks. It is the
// member's id plus a random part, so a restarted process differs from its
// predecessor, whose locks may not have expired yet.
type Name string

// NewName returns a name for a new membership.
func NewName(id string) Name { return Name(id + "~" + rand.Text()[:nonceLen]) }

// ID returns the id that the name was made from.
func (n Name) ID() string { return string(n[:len(n)-nonceLen-1]) }

// MemberLabel returns the label of the lock that makes n a member.
func (n Name) MemberLabel(shards int) string {
	if shards == Named {
		return string(n) + "," + namedField
	}
	return string(n) + "," + shardsField + strconv.Itoa(shards)
}

// LeavingLabel returns the label of the second lock that n holds while it leaves.
func (n Name) LeavingLabel() string { return string(n) + "," + leavingField }

// WaitingLabel returns the label of the lock that n holds while it waits to become a member.
func (n Name) WaitingLabel() string { return string(n) + "," + waitingField }

// FailingLabel returns the label of the mark that n holds while all its shards fail.
func (n Name) FailingLabel() string { return string(n) + "," + failingField }

// OfferLabel returns the label of the mark with which n offers a failing shard to the others.
func (n Name) OfferLabel(shard string) string {
	return string(n) + "," + offerField + string(DigestOf(shard))
}

// DelayLabel returns the label of the mark with which n asks new processes to wait before they join.
func (n Name) DelayLabel(delay time.Duration) string {
	return string(n) + "," + delayField + strconv.FormatInt(delay.Milliseconds(), 10)
}

// label is a parsed label.
type label struct {
	name  Name   // empty if no shard group has written the label
	field string // what follows the name and its comma
}

// shards returns the number of shards of a membership, or Named. It is 0 for other labels.
func (l label) shards() int {
	if l.field == namedField {
		return Named
	}
	return l.number(shardsField, MaxShards)
}

// number returns the value of a field with this prefix, or 0 if it is missing or out of range.
func (l label) number(prefix string, limit int) int {
	text, ok := strings.CutPrefix(l.field, prefix)
	n, err := strconv.Atoi(text)
	if !ok || err != nil || n < 0 || n > limit {
		return 0
	}
	return n
}

// parseLabel parses a lock value: a label, a slash, and a random part to which the
// daemon appends its client's name.
func parseLabel(value string) label {
	text := value[:max(strings.LastIndexByte(value, '/'), 0)]
	// An id can contain anything, but the rest of a label has no tilde.
	tilde := strings.LastIndexByte(text, '~')
	nonce, rest, _ := strings.Cut(text[tilde+1:], ",")
	if tilde < 1 || len(nonce) != nonceLen || strings.Trim(nonce, nonceAlphabet) != "" {
		return label{}
	}
	return label{name: Name(text[:tilde+1+nonceLen]), field: rest}
}

// IsWaiting reports whether a lock value has a [Name.WaitingLabel].
func IsWaiting(value string) bool { return parseLabel(value).field == waitingField }

// NameOf returns the member that a lock value belongs to, or "" if it is not a member's.
func NameOf(value string) Name { return parseLabel(value).name }
