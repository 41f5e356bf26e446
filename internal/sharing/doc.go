// Package sharing defines how takeover and pools appear in a store, recognizes them
// in a listing, and describes their locks and those of shard groups in plain words.
//
// A lock's purpose is its role: a suffix of its label, such as "+item". Roles and keys
// are stored formats, which the Python and TypeScript clients write too; see
// docs/adr/0027-takeover-pools.md.
package sharing
