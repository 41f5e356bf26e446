// Package cas builds a backend on any store that has a conditional write.
package cas
