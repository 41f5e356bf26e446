//go:build !linux

package main

// sampleClockRate reports false: the rate is only measured on Linux.
func sampleClockRate() (rateSample, bool) { return rateSample{}, false }
