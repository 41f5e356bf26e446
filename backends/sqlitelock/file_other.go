//go:build !linux && !darwin

package sqlitelock

import "os"

// New refuses these systems for want of a clock before it looks at files.

func writable(string) error { return nil }

func links(os.FileInfo) uint64 { return 1 }

func remote(string) (string, error) { return "", nil }

func groupID(os.FileInfo) int { return -1 }
