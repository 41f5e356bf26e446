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
func smallDisk(t *testing.T) string { return diskOf(t, "20m") }

func diskOf(t *testing.T, size string) string {
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "mode=0700,nr_inodes=32,size="+size); err != nil {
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

// leaveFree fills a disk but for some bytes.
func leaveFree(t *testing.T, dir string, bytes int64) (free func()) {
	var stat syscall.Statfs_t
	file := filepath.Join(dir, "ballast")
	f, err := os.Create(file)
	if err != nil {
		t.Fatal(err)
	}
	err = syscall.Statfs(dir, &stat)
	if err == nil {
		err = syscall.Fallocate(int(f.Fd()), 0, 0, int64(stat.Bavail)*stat.Bsize-bytes)
	}
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	return func() { _ = os.Remove(file) } // a failure shows in the next command
}

// quietly runs a command, and returns its standard error.
func (s store) quietly(t *testing.T, args ...string) string {
	t.Helper()
	p := s.start(t, args...)
	p.expect(0)
	return p.said.String()
}

// Cron mails any output, and a file system like /run/lock never has room for a journal.
func TestSmallDiskIsNoFault(t *testing.T) {
	t.Parallel()
	for _, size := range []string{"1m", "5m", "16m"} {
		dir := diskOf(t, size)
		locks := store{url: "sqlite://" + dir + "/locks.db"}
		for _, line := range []string{"run -q k true", "run -q k true", "acquire -q k", "release --force k"} {
			if said := locks.quietly(t, strings.Fields(line)...); strings.Contains(said, "warning") || strings.Contains(line, "-q") && said != "" {
				t.Errorf("%s: %s says %q", size, line, said)
			}
		}
		if out := locks.run(t, 0, "doctor", "--strict"); !strings.Contains(out, "too small") {
			t.Errorf("%s: doctor says %q", size, out)
		}
		if out := locks.run(t, 0, "history"); !strings.Contains(out, "Gap until") {
			t.Errorf("%s: the history is %q", size, out)
		}
		locks.fails(t, 0, "too small for a journal", "run", "-q", "--journal", dir+"/named.db", "k", "true")
	}
}

func TestJournalOnAlmostFullDisk(t *testing.T) {
	t.Parallel()
	for _, left := range []int64{12 << 20, 2 << 20} { // above and below half of the reserve
		dir := diskOf(t, "32m")
		locks := store{url: "sqlite://" + dir + "/locks.db"}
		locks.run(t, 0, "run", "before", "true")
		locks.run(t, 0, "doctor", "--strict")
		free := leaveFree(t, dir, left)
		locks.fails(t, 0, "the disk is almost full", "run", "-q", "missed", "true")
		if out := locks.run(t, 78, "doctor", "--strict"); !strings.Contains(out, "holds are not recorded") {
			t.Errorf("with %d bytes, doctor says %q", left, out)
		}
		free()
		locks.run(t, 0, "doctor", "--strict")
		if out := locks.run(t, 0, "history", "missed"); !strings.Contains(out, "records were dropped") {
			t.Errorf("with %d bytes, the history is %q", left, out)
		}
	}
}

// The holder keeps the store open, so that doctor can open it without any free space.
func TestDoctorChecksTheDiskOfTheStore(t *testing.T) {
	t.Parallel()
	dir := smallDisk(t)
	locks := store{url: "sqlite://" + dir + "/locks.db", env: []string{"DLM_JOURNAL=off"}}
	locks.hold(t, "k", "--ttl=1h")
	locks.run(t, 0, "doctor", "--strict")
	for left, want := range map[int64]string{1 << 20: "warning", 0: "critical"} {
		free := leaveFree(t, dir, left)
		if out := locks.run(t, 78, "doctor", "--strict"); !strings.HasPrefix(strings.Join(strings.Fields(out), " "), want+" disk") {
			t.Errorf("with %d bytes, doctor says %q", left, out)
		}
		free()
	}
}
