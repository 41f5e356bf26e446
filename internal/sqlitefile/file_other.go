//go:build !linux && !darwin

package sqlitefile

import "os"

// These systems have none of the checks.

func writable(string) error { return nil }

func links(os.FileInfo) uint64 { return 1 }

func remote(string) (string, error) { return "", nil }

func groupID(os.FileInfo) int { return -1 }

func ownedByUser(os.FileInfo) bool { return true }

func isMountPoint(string) bool { return false }
