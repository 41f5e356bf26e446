// Package promdlm turns the events of package dlm into Prometheus metrics.
//
// A [Collector] is both a [dlm.Observer], to be set as LockConfig.Observer,
// and a [prometheus.Collector], to be registered once. One Collector can
// observe any number of managers.
//
// The metrics cover the observed managers, not the whole store. Background events
// are delivered asynchronously, so a gauge can lag briefly. It is never negative.
//
// # Metrics
//
//	name                                   type       labels                    meaning
//	dlm_lock_acquisition_duration_seconds  histogram  backend, waited, class    duration of successful acquisitions
//	dlm_lock_wait_seconds                  histogram  backend, mode, class      time in a queue, successful or not
//	dlm_lock_hold_seconds                  histogram  backend, mode, class      from the grant to the release or loss
//	dlm_lock_renewal_margin_seconds        histogram  backend, class            time left until the deadline at each renewal
//	dlm_locks_acquired_total               counter    backend, mode, class      locks granted
//	dlm_locks_released_total               counter    backend, mode, class      locks released, whether or not the store confirmed it
//	dlm_locks_lost_total                   counter    backend, reason, class    locks lost
//	dlm_lock_extensions_total              counter    backend, class            locks renewed, automatically or by Extend
//	dlm_lock_conflicts_total               counter    backend, class            acquisitions refused because the key was held
//	dlm_lock_timeouts_total                counter    backend, class            acquisitions whose context ended while waiting
//	dlm_lock_errors_total                  counter    backend, operation, kind  other failed acquisitions, renewals and releases
//	dlm_lock_forced_releases_total         counter    backend, class            locks removed by ForceRelease
//	dlm_shard_failures_total               counter    backend, class            failed calls of a shard group's function
//	dlm_lock_store_errors_total            counter    backend, operation, kind  failed calls to the store, including each retry
//	dlm_locks_held                         gauge      backend, mode, class      locks held now; including each re-entry
//	dlm_locks_waiting                      gauge      backend, mode, class      calls waiting in a queue now
//
// # Labels
//
//	backend    the backend's name, such as "redis"
//	mode       exclusive or shared
//	class      only with Options.KeyClass: its result for the key, or "other"
//	waited     true if the call had to queue, or false
//	reason     expired, gone, taken, session, max-hold, closed or other
//	operation  of lock errors: acquire, extend or release; of store errors also
//	           withdraw, listen, get, list, force or other
//	kind       invalid, deadlock, unsupported, closed, indeterminate, unreachable,
//	           not_applied, canceled, deadline or other; the first that fits
//
// Neither keys nor owners are ever label values, so the number of series does
// not grow with them. See Options.KeyClass for telling groups of keys apart.
//
// The renewal margin is a histogram, not a gauge, because a process holds many
// locks. A gauge would show only the latest renewal, and hide a lock that was
// nearly lost. A failed renewal records no margin; it counts as an error of the
// operation "extend".
package promdlm
