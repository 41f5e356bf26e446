// Package longtest tells tests whether they run at their full size, as in .ci/nightly,
// which sets the build tag "long".
package longtest

// Pick returns long if the build tag "long" is set, and otherwise quick.
func Pick[T any](quick, long T) T {
	if Enabled {
		return long
	}
	return quick
}
