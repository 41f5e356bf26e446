// Package remotelock is the client of the dlm daemon (`dlm serve`).
//
// A backend uses one HTTP/2 connection and batches concurrent calls on it. It
// starts on the Raft leader, and moves to any other node when its node dies, stops
// responding or cannot reach the store. Locks and queue positions survive the move. A
// busy client later returns to the leader.
//
// An endpoint may be a reverse proxy. If that does not speak HTTP/2, the backend uses
// a pool of HTTP/1.1 connections.
//
// The guarantees and tokens are those of the daemon's store. A lock belongs to the
// authenticated client: any process with its credentials can extend or release it.
//
// Importing the package registers dlm:// and dlms:// with package dlmurl.
package remotelock
