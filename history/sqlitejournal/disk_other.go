//go:build !linux && !darwin

package sqlitejournal

// diskSpace reports no size on these systems.
func diskSpace(string) (free, total int64, err error) { return 0, 0, nil }
