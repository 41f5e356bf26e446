// Package dlmv1 holds the messages of the daemon's API, generated from
// dlm.proto. Go programs that only need locks use backends/remotelock.
package dlmv1
