// Package clockskew measures this machine's clock offset with NTP, and can refuse
// new locks while the clock is skewed.
//
// # When to use it
//
// Lock safety does not depend on a client's wall clock. Clients send only
// durations to the store, and track deadlines on their monotonic clocks. The wall
// clock matters in two places:
//
//   - On the servers of Redis, a Redis quorum and PostgreSQL in table mode. Setting
//     their clock forward expires locks early, and after a failover the new
//     primary's clock applies. Run the check on those machines. The other stores
//     use monotonic clocks.
//   - In the application: timestamps, certificates, and the ticks of a [dlm.Once],
//     whose minimum hold must exceed the skew between nodes.
//
// This package measures an offset. It does not check the clock rate, on which all
// stores depend; see docs/GUARANTEES.md in the repository.
//
// # Results
//
// [Checker.Check] queries all servers concurrently. Each valid response gives an
// offset and an error bound, which is NTP's root distance. The [Result] has the
// median offset, and a bound that holds if fewer than half of the servers are
// wrong. The verdict is [Fine] if the clock is certainly within Options.MaxOffset,
// [Skewed] if it is certainly outside, and [Unknown] otherwise.
//
// The queries are not authenticated, so an attacker on the network path can forge
// any result. Servers that smear leap seconds differ from others by up to a second
// for a day.
//
// # Guards
//
// [NewGuard] wraps a manager and refuses new locks based on the latest result,
// which can be one interval old. It runs no checks itself. Calls that are already
// waiting continue, and held locks are still renewed and released.
//
// A guard gives up availability to protect timestamps. It does not prevent a
// second holder, and does not replace the fencing token.
package clockskew
