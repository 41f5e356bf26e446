//go:build !linux && !darwin

package sqlitefile

// DiskSpace reports no size on these systems.
func DiskSpace(string) (free, total int64, err error) { return 0, 0, nil }
