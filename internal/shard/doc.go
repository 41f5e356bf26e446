// Package shard has the rules of a shard group: its stored keys and labels, which
// members may take part, and which shards a member takes and gives up. It does no
// I/O and reads no clock. dlm.ShardGroup runs these rules against a store.
//
// Mutual exclusion does not depend on them, because each shard is a lock. They
// provide balance, and keep the number of moves low. See docs/adr/0028-shards.md.
package shard
