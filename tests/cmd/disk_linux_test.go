package cmd_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// smallDisk returns a directory on a file system of its own. It has room for a journal's reserve.
func smallDisk(t *testing.T) string {
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "mode=0700,size=20m,nr_inodes=32"); err != nil {
		servers.Missing(t, "mounting a tmpfs needs root: "+err.Error())
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// fillDisk writes files of one size until a disk has no more blocks or inodes.
func fillDisk(t *testing.T, dir string, size int) (free func()) {
	var files []string
	for {
		files = append(files, filepath.Join(dir, fmt.Sprint("ballast", len(files))))
		err := os.WriteFile(files[len(files)-1], make([]byte, size), 0o600)
		if errors.Is(err, syscall.ENOSPC) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return func() {
		for _, file := range files {
			_ = os.Remove(file) // the last may not exist
		}
	}
}

func TestNewProcessOnFullDisk(t *testing.T) {
	t.Parallel()
	for exhausted, size := range map[string]int{"blocks": 4 << 20, "inodes": 0} {
		for _, files := range []string{"new", "used"} {
			t.Run(exhausted+"/"+files, func(t *testing.T) {
				t.Parallel()
				dir := smallDisk(t)
				locks := store{url: "sqlite://" + dir + "/locks.db"}
				journal := store{url: "sqlite://" + t.TempDir() + "/locks.db", env: []string{"DLM_JOURNAL=sqlite://" + dir + "/journal.db"}}
				if files == "used" {
					locks.run(t, 0, "run", "k", "true")
					journal.run(t, 0, "run", "k", "true")
				}
				free := fillDisk(t, dir, size)
				for _, line := range []string{"run k true", "acquire k", "ls", "doctor"} {
					locks.fails(t, 69, "disk is full", strings.Fields(line)...)
				}
				want := "disk is full"
				if exhausted == "blocks" && files == "new" {
					want = "disk is almost full: 0 MB are free" // the journal checks before its first write
				}
				journal.fails(t, 0, want, "run", "k", "true")
				free()
				locks.run(t, 0, "run", "k", "true")
			})
		}
	}
}
