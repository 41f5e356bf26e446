package longtest

import (
	"cmp"
	"iter"
	"os"
	"strconv"
	"testing"
)

// Seeds returns the seeds of a random test that is too slow to try many at once. [Pick]
// chooses their number. Each value of DLM_TEST_SEED selects other seeds, and .ci/nightly
// sets it to the date. Without it they start at 0.
func Seeds(tb testing.TB, quick, long uint64) iter.Seq[uint64] {
	tb.Helper()
	batch, err := strconv.ParseUint(cmp.Or(os.Getenv("DLM_TEST_SEED"), "0"), 10, 64)
	if err != nil {
		tb.Fatalf("DLM_TEST_SEED: %v", err)
	}
	tb.Logf("DLM_TEST_SEED=%d", batch)
	count := Pick(quick, long)
	return func(yield func(uint64) bool) {
		for i := range count {
			if !yield(batch*count + i) {
				return
			}
		}
	}
}
