package sharing

import (
	"regexp"
	"strings"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/shard"
)

// Party is a holder or a waiter as people read it: without the tags that pools, takeover and
// shard groups store in a label.
type Party struct {
	// Name is the caller's own label.
	Name string
	// ID is the rest of the lock's value, from its last slash on.
	ID string
	// Role says in plain words what the lock is for. It is empty for an ordinary lock.
	// Scripts read it in the command's JSON, so the words must not change.
	Role string
}

const (
	runningJob  = "running job"
	finishedJob = "finished job"
	standby     = "standby"
	takeoverJob = "job with takeover"
)

var roleWords = map[string]string{
	"pool":     "pool queue",
	"item":     "pool item",
	"once":     "minimum hold",
	"run":      takeoverJob,
	"takeover": takeoverJob,
	"standby":  standby,
}

var shardWords = map[shard.Purpose]string{
	shard.ForShard:      "shard",
	shard.ForMembership: "group member",
	shard.ForLeaving:    "leaving member",
	shard.ForWaiting:    "joining member",
	shard.ForFailing:    "failing member",
	shard.ForOffer:      "offering a shard",
	shard.ForDelay:      "delaying new members",
}

// Describe returns what a lock's value alone says.
func Describe(owner string) Party {
	var p Party
	if i := strings.LastIndexByte(owner, '/'); i >= 0 {
		p.ID = owner[i:]
	}
	if name, purpose := shard.PurposeOf(owner); purpose != shard.NoPurpose {
		p.Name, p.Role = name.ID(), shardWords[purpose]
		return p
	}
	label, r := parseOwner(owner)
	switch r.name {
	case "pool":
		label = countTag.ReplaceAllString(label, "")
	case "item":
		label = rankTag.ReplaceAllString(label, "")
	}
	p.Name, p.Role = label, roleWords[r.name]
	return p
}

// DescribeHolder also tells a running job from a finished one.
func DescribeHolder(holder driver.HolderInfo, store driver.Properties) Party {
	p := Describe(holder.Owner)
	switch _, state := TickHolder([]driver.HolderInfo{holder}, store); state {
	case Running:
		p.Role = runningJob
	case Finished:
		p.Role = finishedJob
	}
	return p
}

// DescribeWaiter describes a waiter. One that wants to run a job with takeover is a standby.
func DescribeWaiter(owner string) Party {
	p := Describe(owner)
	if p.Role == takeoverJob {
		p.Role = standby
	}
	return p
}

// Value returns the lock's value without the tags.
func (p Party) Value() string { return p.Name + p.ID }

// Note returns the role in parentheses after a space, or "" if there is none.
func (p Party) Note() string {
	if p.Role == "" {
		return ""
	}
	return " (" + p.Role + ")"
}

// Cell returns the value and the role as one word, because scripts split tables at spaces.
func (p Party) Cell() string {
	return p.Value() + strings.ReplaceAll(strings.TrimSpace(p.Note()), " ", "-")
}

var shownID = regexp.MustCompile(`(/[A-Z2-7]{26,})(@[\w.-]+)?( ?\([a-z -]+\))?$`)

// SearchText returns the text that finds a holder among stored values. For a holder that
// was pasted as [Party.Cell] or [Party.Value] shows it, that is its random ID.
func SearchText(text string) string {
	if match := shownID.FindStringSubmatch(text); match != nil {
		return match[1] + match[2]
	}
	return text
}
