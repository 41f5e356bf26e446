//go:build !long

package longtest

// Enabled reports whether the build tag "long" is set.
const Enabled = false
