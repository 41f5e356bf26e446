package quorum

import (
	"slices"
	"testing"
)

// TestQuorumNamesHolder checks whom a refusal names: nobody whose release may only
// have not reached a node yet.
func TestQuorumNamesHolder(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name    string
		nodes   int
		granted int
		refused []string // the holder that each of the nodes names
		want    string
	}{
		{"all agree", 3, 0, []string{"a", "a", "a"}, "a"},
		{"two of three", 3, 0, []string{"a", "a"}, "a"},
		{"a majority, and others", 5, 0, []string{"a", "b", "a", "", "a"}, "a"},
		{"most that answered", 5, 0, []string{"a", "a", ""}, "a"},
		{"one of two", 3, 0, []string{"a", ""}, ""},
		{"one of two, the other grants", 3, 1, []string{"a"}, ""},
		{"a minority", 5, 0, []string{"a", "a", "", "", ""}, ""},
		{"only waiters", 3, 0, []string{"", "", ""}, ""},
		{"two candidates", 5, 0, []string{"a", "a", "b", "b"}, ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			v := tally{round: &round[ballot]{}, majority: test.nodes/2 + 1}
			v.values = slices.Repeat([]ballot{{status: grantedNow}}, test.granted)
			for _, holder := range test.refused {
				v.values = append(v.values, ballot{holder: holder, token: int64(len(holder))})
			}
			if held := v.heldError(); held.Holder != test.want || held.Token != int64(len(test.want)) {
				t.Errorf("%+v, want holder %q", held, test.want)
			}
		})
	}
}

// An owner is told the token of its earlier grant only if a majority still has it.
func TestTokenOfEarlierGrant(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name         string
		before, want int64
		tokens, as   []int64
	}{
		{"new", 0, 7, []int64{7, 7}, []int64{0, 0}},
		{"again", 5, 5, []int64{5, 5}, []int64{1, 1}},
		{"again, and one node by itself", 5, 5, []int64{5, 5}, []int64{1, 0}},
		{"again, and one node by a later vote", 5, 5, []int64{5, 7, 5}, []int64{1, 1, 1}},
		{"released by another client, and granted anew", 5, 7, []int64{7, 7}, []int64{1, 1}},
		{"lapsed, and granted anew by a majority", 5, 7, []int64{5, 7, 7}, []int64{1, 1, 1}},
	} {
		v := tally{round: &round[ballot]{}, majority: 2, previous: tc.before}
		for i, token := range tc.tokens {
			v.values = append(v.values, ballot{status: grantedNow + tc.as[i], token: token})
		}
		if got := v.winningToken(); got != tc.want {
			t.Errorf("%s: token %d, want %d", tc.name, got, tc.want)
		}
	}
}
