// Package drivertest is the conformance suite for backends. It also provides helpers
// for testing code that uses a backend.
//
// A backend's tests call [Run] with a function that returns a [Harness] for an empty
// store:
//
//	func TestConformance(t *testing.T) {
//		drivertest.Run(t, func(t *testing.T) *drivertest.Harness {
//			store := startStore(t)
//			return &drivertest.Harness{
//				Open: func(t testing.TB) driver.Backend { return connect(t, store) },
//			}
//		})
//	}
//
// Each case calls the backend directly or through a [dlm.Manager]. The suite also
// records every call and checks it against the contract of package driver. After each
// case, it checks that released grants and withdrawn tickets are gone.
//
// No case is skipped. If the backend lacks a feature, the case checks that a Manager
// rejects requests for it.
//
// [RunSynctest] runs the suite in virtual time and checks timing exactly.
// [Operations] compares a backend with a model of the contract. [Bench] runs the
// common benchmarks, and [Main] checks for leaked goroutines. [Intercept] and
// [Faults] wrap a backend to replace, count, fail or delay its calls.
package drivertest
