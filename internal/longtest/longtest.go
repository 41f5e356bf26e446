// Package longtest tells tests whether they run under `make test-long`, which
// sets the build tag "long".
package longtest

// Pick returns quick under `make test` and long under `make test-long`.
func Pick[T any](quick, long T) T {
	if Enabled {
		return long
	}
	return quick
}
