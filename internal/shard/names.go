package shard

import (
	"crypto/rand"
	"strconv"
	"strings"
)

const (
	// MaxShards bounds the size of a group. A new member reads every shard's key.
	MaxShards = 1 << 14
	// MaxIDLen leaves room for the rest of a label, which can have 128 bytes.
	MaxIDLen = 100

	membersSuffix = "/members"
	shardsInfix   = "/shards/"
	shardsField   = "shards="
	leavingField  = "leaving"
	nonceLen      = 8
	nonceAlphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567" // that of rand.Text
)

// MembersKey returns the key on which each member of a group holds a shared lock.
func MembersKey(group string) string { return group + membersSuffix }

// Key returns the key of one shard.
func Key(group string, shard int) string { return group + shardsInfix + strconv.Itoa(shard) }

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
	return string(n) + "," + shardsField + strconv.Itoa(shards)
}

// LeavingLabel returns the label of the second lock that n holds while it leaves.
func (n Name) LeavingLabel() string { return string(n) + "," + leavingField }

// label is the meaning of a lock's label.
type label struct {
	name    Name // empty if no shard group has written the label
	shards  int  // positive for a membership
	leaving bool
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
	l := label{name: Name(text[:tilde+1+nonceLen]), leaving: rest == leavingField}
	if number, ok := strings.CutPrefix(rest, shardsField); ok {
		shards, err := strconv.Atoi(number)
		if err == nil && shards <= MaxShards {
			l.shards = shards
		}
	}
	return l
}

// NameOf returns the member that a lock value belongs to, or "" if it is not a member's.
func NameOf(value string) Name { return parseLabel(value).name }
