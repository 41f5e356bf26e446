//go:build !unix

package verify

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"
)

var pauseSignal, resumeSignal os.Signal

func machineClock() time.Duration { return 0 }

func startInOwnGroup(*exec.Cmd) error {
	return fmt.Errorf("client processes need a Unix system: %w", errors.ErrUnsupported)
}

func signalGroup(*os.Process, os.Signal) error { return errors.ErrUnsupported }
