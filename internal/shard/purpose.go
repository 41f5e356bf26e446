package shard

import "strings"

// Purpose says what a member uses a lock for.
type Purpose uint8

// The purposes, one for each kind of label of a [Name].
const (
	NoPurpose Purpose = iota // the label is none of a member's
	ForShard
	ForMembership
	ForLeaving
	ForWaiting
	ForFailing
	ForOffer
	ForDelay
)

// PurposeOf returns the member that a lock value belongs to, and what the lock is for.
func PurposeOf(value string) (Name, Purpose) {
	l := parseLabel(value)
	switch {
	case l.name == "":
		return "", NoPurpose
	case l.field == "":
		return l.name, ForShard
	case l.shards() != 0:
		return l.name, ForMembership
	case l.field == leavingField:
		return l.name, ForLeaving
	case l.field == waitingField:
		return l.name, ForWaiting
	case l.field == failingField:
		return l.name, ForFailing
	case strings.HasPrefix(l.field, offerField):
		return l.name, ForOffer
	case strings.HasPrefix(l.field, delayField):
		return l.name, ForDelay
	}
	return "", NoPurpose
}
