//go:build !linux

package proc

import "errors"

// Read returns the state of a process. It works only on Linux.
func Read(int) (Stat, error) { return Stat{}, errors.ErrUnsupported }
