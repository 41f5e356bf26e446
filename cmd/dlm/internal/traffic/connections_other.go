//go:build !linux

package traffic

// Connections returns nothing on this system, so a slow server counts as dead.
func Connections() []Conn { return nil }
