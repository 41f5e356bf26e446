package main

import (
	"os"
	"syscall"
)

// Used by offset_linux_amd64.s.
var (
	clockShared   *byte
	clockOriginal uintptr
)

func installClockOffset()

func init() {
	file, err := os.OpenFile(os.Getenv("DLM_CHAOS_CLOCK"), os.O_RDWR, 0)
	if err != nil {
		panic(err)
	}
	defer file.Close()
	shared, err := syscall.Mmap(int(file.Fd()), 0, 16, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
	if err != nil {
		panic(err)
	}
	clockShared = &shared[0]
	installClockOffset()
}
