package servers_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

func TestDiskDelaysSyncs(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for call, args := range map[string][]string{"fsync": {file}, "fdatasync": {"--data", file}} {
		var disk servers.Disk
		start := func() <-chan error {
			cmd, exited := servers.ChildCommand(t.Context(), "sync", args...), make(chan error, 1)
			if err := disk.Start(cmd); err != nil {
				t.Fatal(err)
			}
			go func() { exited <- cmd.Wait() }()
			return exited
		}
		if err := <-start(); err != nil || disk.Delayed() != 0 {
			t.Fatalf("%s without a delay: error %v, %d calls delayed", call, err, disk.Delayed())
		}

		const delay = 50 * time.Millisecond
		disk.SetSyncDelay(delay)
		began := time.Now()
		if err := <-start(); err != nil || time.Since(began) < delay {
			t.Fatalf("%s with a delay of %v: error %v after %v", call, delay, err, time.Since(began))
		}

		disk.SetSyncDelay(servers.Forever)
		exited := start()
		eventually(t, call+" is held", func() bool { return disk.Delayed() == 2 })
		if len(exited) > 0 {
			t.Fatalf("%s returned on a disk that does not respond", call)
		}
		disk.SetSyncDelay(0)
		if err := <-exited; err != nil {
			t.Fatal(err)
		}
	}
}

// A child dies with the thread that started it, and so must not share one with a disk.
func TestDiskSparesOtherChildren(t *testing.T) {
	t.Parallel()
	var bystanders []*exec.Cmd
	for range 10 {
		bystander, onDisk := servers.ChildCommand(t.Context(), "sleep", "1h"), servers.ChildCommand(t.Context(), "true")
		if err := errors.Join(bystander.Start(), new(servers.Disk).Start(onDisk), onDisk.Wait()); err != nil {
			t.Fatal(err)
		}
		bystanders = append(bystanders, bystander)
	}
	for _, cmd := range bystanders {
		_ = cmd.Process.Signal(syscall.SIGTERM) // the status says which signal came first
		if err := cmd.Wait(); cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGTERM {
			t.Errorf("another child ended with %v", err)
		}
	}
}
