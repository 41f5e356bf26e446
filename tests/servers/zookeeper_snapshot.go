package servers

import (
	"encoding/binary"
	"hash/adler32"
	"maps"
	"slices"
)

// jute encodes values in ZooKeeper's serialization format.
type jute []byte

func (j jute) i32(v int32) jute  { return binary.BigEndian.AppendUint32(j, uint32(v)) }
func (j jute) i64(v int64) jute  { return binary.BigEndian.AppendUint64(j, uint64(v)) }
func (j jute) str(s string) jute { return append(j.i32(int32(len(s))), s...) }

// zooKeeperSnapshot returns a snapshot file whose nodes have the given child
// counters. No client request can set a counter.
func zooKeeperSnapshot(counters map[string]int32) []byte {
	j := jute("ZKSN").i32(2).i64(-1) // format version, database ID
	j = j.i32(0).i32(0)              // no sessions, no ACLs
	builtin := []string{"", "/zookeeper", "/zookeeper/quota"}
	for _, path := range append(builtin, slices.Sorted(maps.Keys(counters))...) {
		j = j.str(path).str("").i64(-1)         // no data, open ACL
		j = j.i64(0).i64(0).i64(0).i64(0)       // czxid, mzxid, ctime, mtime
		j = j.i32(0).i32(counters[path]).i32(0) // version, cversion, aversion
		j = j.i64(0).i64(0)                     // ephemeral owner, pzxid
	}
	j = j.str("/")
	return j.i64(int64(adler32.Checksum(j))).str("/")
}
