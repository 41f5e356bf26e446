package server

import (
	"slices"
	"strconv"
	"testing"
)

func TestUnansweredSetIsBounded(t *testing.T) {
	t.Parallel()
	var s unansweredSet
	id := requestID{key: "k", id: "1"}
	const owners = 2*unansweredGeneration + 1
	for i := range owners {
		s.add(id, strconv.Itoa(i))
	}
	if got := s.of("0"); len(got) != 0 {
		t.Errorf("the oldest owner still has %v", got)
	}
	recent := strconv.Itoa(owners - unansweredGeneration)
	if got := s.of(recent); !slices.Equal(got, []requestID{id}) {
		t.Errorf("an owner of the previous generation has %v", got)
	}
	s.remove(id, recent)
	if got := s.of(recent); len(got) != 0 {
		t.Errorf("%v is left after remove", got)
	}
}
