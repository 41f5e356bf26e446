package memtable

import (
	"iter"
	"slices"
	"sort"
)

// A set's only chunk may be shorter than minChunk, or empty.
const (
	minChunk = 32
	maxChunk = 256
)

// countVisit is set by tests, which count the elements that iterations visit.
var countVisit func()

// order is a total order. Its zero value must be usable.
type order[T any] interface{ compare(a, b T) int }

// set is a sorted list that is cut into chunks, so that a change moves few
// elements. The zero value is empty. It must not change during an iteration.
type set[T any, O order[T]] struct {
	chunks [][]T
	size   int
}

// locate returns the chunk and the offset at which v is or belongs.
func (s *set[T, O]) locate(v T) (c, i int, found bool) {
	if s.size == 0 {
		return 0, 0, false
	}
	var o O
	c = sort.Search(len(s.chunks)-1, func(c int) bool { return o.compare(v, s.chunks[c+1][0]) < 0 })
	i, found = slices.BinarySearchFunc(s.chunks[c], v, o.compare)
	return c, i, found
}

// put adds v if member is true, and otherwise removes it.
func (s *set[T, O]) put(v T, member bool) {
	if s.chunks == nil {
		s.chunks = make([][]T, 1)
	}
	c, i, found := s.locate(v)
	switch {
	case member && !found:
		s.chunks[c] = slices.Insert(s.chunks[c], i, v)
		s.size++
	case found && !member:
		s.chunks[c] = slices.Delete(s.chunks[c], i, i+1)
		s.size--
	}
	s.rebalance(c)
}

// rebalance merges a short chunk with a neighbour and splits a long one.
func (s *set[T, O]) rebalance(c int) {
	if len(s.chunks[c]) < minChunk && len(s.chunks) > 1 {
		c = max(c-1, 0)
		s.chunks[c] = append(s.chunks[c], s.chunks[c+1]...)
		s.chunks = slices.Delete(s.chunks, c+1, c+2)
	}
	if chunk := s.chunks[c]; len(chunk) > maxChunk {
		half := len(chunk) / 2
		s.chunks = slices.Insert(s.chunks, c+1, slices.Clone(chunk[half:]))
		s.chunks[c] = slices.Delete(chunk, half, len(chunk))
	}
}

// first returns the lowest element of a set that is not empty.
func (s *set[T, O]) first() T { return s.chunks[0][0] }

// before returns the highest element below v, or the zero value.
func (s *set[T, O]) before(v T) (previous T) {
	switch c, i, _ := s.locate(v); {
	case i > 0:
		return s.chunks[c][i-1]
	case c > 0:
		return s.chunks[c-1][len(s.chunks[c-1])-1]
	}
	return previous
}

// after returns the lowest element above v, or the zero value.
func (s *set[T, O]) after(v T) (next T) {
	c, i, found := s.locate(v)
	if found {
		i++
	}
	for element := range s.ascend(c, i) {
		return element
	}
	return next
}

// rank counts the elements up to and including v.
func (s *set[T, O]) rank(v T) int {
	c, n, found := s.locate(v)
	if found {
		n++
	}
	for _, chunk := range s.chunks[:c] {
		n += len(chunk)
	}
	return n
}

// all yields the elements in rising order.
func (s *set[T, O]) all() iter.Seq[T] { return s.ascend(0, 0) }

// backward yields the elements in falling order.
func (s *set[T, O]) backward() iter.Seq[T] {
	return func(yield func(T) bool) {
		for _, chunk := range slices.Backward(s.chunks) {
			for _, v := range slices.Backward(chunk) {
				if countVisit != nil {
					countVisit()
				}
				if !yield(v) {
					return
				}
			}
		}
	}
}

// from yields the elements that are not below v, in rising order.
func (s *set[T, O]) from(v T) iter.Seq[T] {
	c, i, _ := s.locate(v)
	return s.ascend(c, i)
}

func (s *set[T, O]) ascend(c, i int) iter.Seq[T] {
	return func(yield func(T) bool) {
		offset := i
		for _, chunk := range s.chunks[c:] {
			for _, v := range chunk[offset:] {
				if countVisit != nil {
					countVisit()
				}
				if !yield(v) {
					return
				}
			}
			offset = 0
		}
	}
}
