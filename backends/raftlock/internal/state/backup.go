package state

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Label describes a snapshot that serves as a backup. It is zero in other
// snapshots, and in backups of releases that wrote none.
type Label struct {
	Taken   time.Time // by the wall clock
	Stale   bool      // the cluster may have acknowledged more
	Cluster uint64    // a [ClusterDigest]
}

// A label is stored as two endings of the empty key, which no lock has. So a
// backup stays a snapshot of version 1, and every release reads it.
var (
	labelTime    = digestOf("", "backup time")
	labelCluster = digestOf("", "backup cluster")
)

// ClusterDigest stands for a cluster's ID in a [Label].
func ClusterDigest(id string) uint64 { return uint64(digestOf("", id)) }

// EncodeBackup returns the snapshot as a backup. memberTTL is the highest maximum
// TTL of the members. If it is not complete, the highest that the cluster ever had
// counts too.
func (s *Snapshot) EncodeBackup(label Label, memberTTL time.Duration, complete bool) []byte {
	backup := *s
	if complete {
		backup.longestTTL = 0
	}
	backup.longestTTL = max(backup.longestTTL, memberTTL, s.leaderTTL, s.longestRemaining())
	taken := ending{owner: labelTime, token: label.Taken.UnixMicro()}
	if label.Stale {
		taken.number = 1
	}
	backup.ended = slices.Concat([]ending{taken, {owner: labelCluster, token: int64(label.Cluster)}}, s.ended)
	return backup.Encode()
}

// longestRemaining covers the leases and tickets of an earlier, higher maximum TTL.
func (s *Snapshot) longestRemaining() (longest time.Duration) {
	for _, r := range s.records {
		remaining := r.Expires - s.now
		if r.Status != lockrules.Granted {
			remaining = min(remaining, r.TTL) // a hand-over ends with the ticket
		}
		longest = max(longest, remaining)
	}
	return longest
}

// Label returns what [Snapshot.EncodeBackup] stored.
func (s *Snapshot) Label() Label {
	if len(s.ended) < 2 || s.ended[0].owner != labelTime || s.ended[1].owner != labelCluster {
		return Label{}
	}
	return Label{Taken: time.UnixMicro(s.ended[0].token), Stale: s.ended[0].number != 0, Cluster: uint64(s.ended[1].token)}
}
