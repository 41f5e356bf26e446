package memtable

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"
)

// counted is a number whose comparisons are counted.
type counted struct {
	n           int
	comparisons *int
}

type byNumber struct{}

func (byNumber) compare(a, b counted) int {
	*a.comparisons++
	return cmp.Compare(a.n, b.n)
}

func TestSetAgreesWithSortedSlice(t *testing.T) {
	const values = 1500
	rnd, comparisons := rand.New(rand.NewPCG(1, 0)), 0
	var s set[counted, byNumber]
	var want []counted
	for _, percentAdded := range []int{90, 5, 100, 50, 0, 20} {
		for step, n := range rnd.Perm(values) {
			v, member := counted{n, &comparisons}, rnd.IntN(100) < percentAdded
			i, found := slices.BinarySearchFunc(want, v, byNumber{}.compare)
			if found {
				want = slices.Delete(want, i, i+1)
			}
			rank := i
			if member {
				want, rank = slices.Insert(want, i, v), i+1
			}
			if s.put(v, member); s.size != len(want) || s.rank(v) != rank || s.size > 0 && s.first() != want[0] {
				t.Fatalf("after put(%d, %v): size %d and rank %d, want %d and %d", n, member, s.size, s.rank(v), len(want), rank)
			}
			if step%50 == 0 && !(slices.Equal(slices.Collect(s.all()), want) && slices.Equal(slices.Collect(s.from(v)), want[i:])) {
				t.Fatalf("after put(%d, %v): wrong elements", n, member)
			}
			checkChunks(t, s.chunks)
		}
	}
}

func checkChunks(t *testing.T, chunks [][]counted) {
	for _, chunk := range chunks {
		if len(chunk) > maxChunk || len(chunk) < minChunk && len(chunks) > 1 {
			t.Fatalf("one of %d chunks has %d elements", len(chunks), len(chunk))
		}
	}
}

// The first element moves to the end, as the timer of a refreshed ticket does.
func TestSetWorkIsLogarithmic(t *testing.T) {
	const size, perOperation = 10_000, 18
	var s set[counted, byNumber]
	var comparisons int
	for n := range 2 * size {
		comparisons = 0
		s.put(counted{n - size, &comparisons}, false)
		s.put(counted{n, &comparisons}, true)
		if rank := s.rank(counted{n, &comparisons}); rank != min(n+1, size) || comparisons > 3*perOperation {
			t.Fatalf("element %d: rank %d after %d comparisons", n, rank, comparisons)
		}
	}
	checkChunks(t, s.chunks)
}
