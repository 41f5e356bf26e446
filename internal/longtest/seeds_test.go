package longtest_test

import (
	"slices"
	"testing"

	"github.com/go-dlm/dlm/internal/longtest"
)

func TestSeeds(t *testing.T) {
	for value, want := range map[string][]uint64{
		"":  longtest.Pick([]uint64{0, 1}, []uint64{0, 1, 2}),
		"1": longtest.Pick([]uint64{2, 3}, []uint64{3, 4, 5}),
		"2": longtest.Pick([]uint64{4, 5}, []uint64{6, 7, 8}),
	} {
		t.Setenv("DLM_TEST_SEED", value)
		if got := slices.Collect(longtest.Seeds(t, 2, 3)); !slices.Equal(got, want) {
			t.Errorf("DLM_TEST_SEED=%s: got %v, want %v", value, got, want)
		}
	}
}
