// Package clock steps the wall clock of single processes on Linux. The machine's
// clock and all monotonic clocks stay as they are.
//
// The process maps a file of two 64-bit integers: the offset in seconds, and the
// offset that it last used. C and Java programs get a preloaded library, because
// libfaketime hangs in a Redis that is linked with jemalloc. Go programs do not
// call the C library, so they are built with two more files (amd64 only).
package clock
