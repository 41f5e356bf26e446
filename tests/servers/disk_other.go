//go:build !linux

package servers

import (
	"errors"
	"os/exec"
)

func (*Disk) start(*exec.Cmd) error { return errors.ErrUnsupported }
