// Package connect limits the time that dlm waits for a store, and explains why a store
// cannot be used.
package connect
