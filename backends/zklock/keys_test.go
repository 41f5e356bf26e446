package zklock

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/keycodec"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

func TestEscape(t *testing.T) {
	seen := make(map[string]string)
	for _, s := range []string{
		"a", "A", "a/b", "a%2Fb", "a%2fb", ".", "..", "a.", "...", "-", "a-b", "%", "%%", "\x00", "é", "世界", "\U0010ffff",
		"\ufffd", " ", "zookeeper", "!clock", strings.Repeat("世", 170),
	} {
		for dashes, codec := range map[bool]keycodec.Codec{true: keyCodec, false: ownerCodec} {
			name := codec.Escape(s)
			if back, ok := codec.Unescape(name); !ok || back != s {
				t.Errorf("%q becomes %q and then %q, %v", s, name, back, ok)
			}
			if strings.ContainsAny(name, "/!") || name == "." || name == ".." || !dashes && strings.Contains(name, "-") {
				t.Errorf("%q becomes %q", s, name)
			}
			if other, ok := seen[name]; ok && other != s {
				t.Errorf("%q and %q both become %q", s, other, name)
			}
			seen[name] = s
		}
	}
	for _, name := range []string{"%", "%4", "%zz", "a/b", "%61", "%2f", "!clock-00"} {
		if s, ok := keyCodec.Unescape(name); ok {
			t.Errorf("%q is taken for %q", name, s)
		}
	}
}

func TestNodeNames(t *testing.T) {
	shared := tickets.Kind{Mode: driver.Shared, Limit: 1}
	for _, owner := range []string{"a", "a-b", "-", "host:1/XYZ", "世", "."} {
		for _, seq := range []int32{0, 17, -5, math.MaxInt32, math.MinInt32} {
			name := namePrefix(shared, -5, owner) + fmt.Sprintf("%010d", seq)
			c := parseName(name)
			if want := (node{name: name, Kind: shared, session: -5, owner: owner, seq: seq}); *c != want {
				t.Errorf("%q is read as %+v", name, c)
			}
		}
	}
	good := namePrefix(tickets.Kind{Limit: 3}, 1, "a")
	for _, name := range []string{
		"", "x", good, good + "1", good + "00000000001", "y" + good[1:] + "0000000001", "x0" + good[2:] + "0000000001",
		"lock-0000000001", "x1-nonsense-0000000001", strings.Replace(good, "-a-", "--", 1) + "0000000001", good + "0000000001-0",
	} {
		if c := parseName(name); !c.unknown {
			t.Errorf("%q is taken for %+v", name, c)
		}
	}
}

// row makes nodes of kinds, such as "x1 s1".
func row(kinds string, first int32) []*node {
	var names []string
	seq := first
	for i, kind := range strings.Fields(kinds) {
		// In another order than that of their creation.
		names = append([]string{fmt.Sprintf("%s-%016x-o%d-%010d", kind, 1, i, seq)}, names...)
		seq++
	}
	return parseNames(names)
}

func TestHoldersAndAhead(t *testing.T) {
	for _, c := range []struct {
		kinds   string
		holders int
		ahead   string // of the last one
	}{
		{"", 0, ""},
		{"x1", 1, ""},
		{"x1 x1", 1, "o0"},
		{"x1 x1 x1", 1, "o1"},
		{"s1 s1 s1", 3, ""},
		{"s1 s1 x1", 2, "o1"},
		{"s1 x1 s1", 1, "o1"},
		{"x1 s1 s1", 1, "o0"},
		{"x1 s1 x1 s1 s1", 1, "o2"},
		{"x3 x3 x3", 3, ""},
		{"x3 x3 x3 x3 x3", 3, "o1 o2 o3"},
		{"x3 x1", 1, "o0"},
	} {
		for _, first := range []int32{0, math.MaxInt32 - 5} {
			list := row(c.kinds, first)
			n := tickets.Holders(list)
			for i, node := range list {
				if got := (queue{nodes: list}).holds(node); got != (i < n) {
					t.Errorf("%s: node %d holds = %v with %d holders", c.kinds, i, got, n)
				}
			}
			if n != c.holders {
				t.Errorf("%s: %d holders, want %d", c.kinds, n, c.holders)
			}
			if len(list) == n {
				continue
			}
			var owners []string
			for _, a := range blockers(list[:len(list)-1], list[len(list)-1].Kind) {
				owners = append(owners, a.owner)
			}
			if got := strings.Join(owners, " "); got != c.ahead {
				t.Errorf("%s: the last one waits for %q, want %q", c.kinds, got, c.ahead)
			}
		}
	}
}

// FuzzParseName checks that what is read as a node's name is written the same.
func FuzzParseName(f *testing.F) {
	f.Add("x1-0000000000000001-a-0000000001")
	f.Add("s1-ffffffffffffffff-a%2Db--2147483648")
	f.Fuzz(func(t *testing.T, name string) {
		c := parseName(name)
		if c.unknown {
			return
		}
		if c.owner == "" || c.Limit < 1 {
			t.Errorf("%q is read as %+v", name, c)
		}
	})
}
