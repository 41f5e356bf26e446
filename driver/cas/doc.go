// Package cas builds a backend on any store that has a conditional write, or
// compare-and-swap. An adapter implements [Store]. [New] adds the fair queue, shared
// mode, permits, downgrades, resizing, fencing tokens and cleanup. Deadlock detection
// and atomic multi-key locks span keys, and are not offered.
//
// Each key is one record. A call reads it, applies the queue rules, and writes it on
// condition of its version. A client remembers the records that it has used, so an
// uncontended acquisition or release of such a key is one request. A new key takes five.
//
// # Guarantees
//
// Exclusion rests only on the conditional write, and lasts for as long as the store keeps
// acknowledged writes. Deleting a record has the effect of a forced release.
//
// A record stores how long each lease has left, and a client counts that time on its
// monotonic clock. A process that has not read the record before takes its age from the
// store's clock, and allows for the forward steps of that clock since its first request. An
// earlier step can end a lease early; see [Options.IgnoreStoreClock].
//
// Holders and waiters of a key write the same record, and one write succeeds per round trip.
// A holder that cannot wait for its turn renews in a record of its own, for which other clients
// do not compete. The store must have room for that record. A grant or renewal counts only
// once the store has acknowledged it.
//
// # Slow stores
//
// A call that times out leaves its request open for a while, so a retry continues where the
// call stopped. If the request still has no response, the retry sends it again beside the
// first. New acquisitions and reads share a limit of 32 at a time. Renewals, releases and
// waiters' refreshes do not wait for them.
//
// # Fencing token
//
// A key draws its tokens in blocks from the record [FloorKey], so they keep rising after
// the key's record is deleted. The floor never lags behind the store's clock, in Unix
// microseconds. Only if it is deleted too, or restored from a backup, do tokens depend on
// that clock.
//
// docs/BACKENDS.md shows how to write an adapter.
package cas
