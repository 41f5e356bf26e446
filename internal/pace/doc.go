// Package pace decides how long to wait for a store: for a response, and before a retry.
//
// A client that takes a slow response for a fault repeats requests and opens connections
// just when the store can least afford it. So timeouts follow an [Estimate] of the response
// time, and retries follow a [Backoff]. See docs/adr/0024-overload.md.
package pace
