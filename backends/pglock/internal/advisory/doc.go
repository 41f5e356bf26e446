// Package advisory implements pglock.Advisory.
//
// One server session holds all locks of a backend, and requests are pipelined on its
// connection. The server would grant the same session a lock twice, so the backend
// tracks its own holders and runs one request per key at a time. A request runs to
// its end even if its caller leaves, which keeps both sides consistent.
package advisory
