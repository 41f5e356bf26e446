package zklock

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/keycodec"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

var (
	// A dash separates the parts of a node's name, so only keys may contain one.
	ownerCodec = keycodec.Codec{Marker: '%', Safe: safeInName}
	keyCodec   = keycodec.Codec{Marker: '%', Safe: func(s string, i int) bool { return s[i] == '-' || safeInName(s, i) }}
)

func safeInName(s string, i int) bool {
	return s[i] == '_' || s[i] == ':' || s[i] == '.' && s != "." && s != ".."
}

func (b *Backend) parent(key string) string        { return b.root + "/" + keyCodec.Escape(key) }
func (b *Backend) path(key string, n *node) string { return b.parent(key) + "/" + n.name }

// node is a holder or waiter below a key's parent. It is immutable, and all of
// it comes from the name:
//
//	KIND-SESSION-OWNER-SEQUENCE
//
// The sequence restarts with each new parent, so an owner that acquires a key
// twice may get the same name twice.
type node struct {
	tickets.Kind
	name    string
	session int64
	owner   string
	seq     int32
	// unknown marks a name that does not parse. A newer version may have written
	// it, so it counts as an exclusive lock.
	unknown bool
}

// unordered reports whether the name fails to give the node's queue position.
// The child counter sticks at its maximum, and is negative for creations that
// the server prepares concurrently after that.
func (n *node) unordered() bool {
	return n.unknown || n.seq == math.MaxInt32 || n.seq < 0
}

// namePrefix is a node's name without the sequence number, which the server appends.
func namePrefix(kind tickets.Kind, session int64, owner string) string {
	mode := "x"
	if kind.Mode == driver.Shared {
		mode = "s"
	}
	return fmt.Sprintf("%s%d-%016x-%s-", mode, kind.Limit, uint64(session), ownerCodec.Escape(owner))
}

func parseName(name string) *node {
	kind, rest, _ := strings.Cut(name, "-")
	session, rest, _ := strings.Cut(rest, "-")
	owner, seq, _ := strings.Cut(rest, "-")
	if len(kind) < 2 || kind[0] != 'x' && kind[0] != 's' || len(session) != 16 || owner == "" ||
		len(seq) != 10 && len(strings.TrimPrefix(seq, "-")) != 10 {
		return unknownNode(name)
	}
	limit, limitErr := strconv.ParseInt(kind[1:], 10, 32)
	id, idErr := strconv.ParseUint(session, 16, 64)
	number, seqErr := strconv.ParseInt(seq, 10, 32)
	owner, ok := ownerCodec.Unescape(owner)
	if cmp.Or(limitErr, idErr, seqErr) != nil || !ok || limit < 1 {
		return unknownNode(name)
	}
	n := &node{Kind: tickets.Kind{Limit: int(limit)}, name: name, session: int64(id), owner: owner, seq: int32(number)}
	if kind[0] == 's' {
		n.Mode = driver.Shared
	}
	return n
}

func unknownNode(name string) *node {
	return &node{Kind: tickets.Kind{Limit: 1}, name: name, owner: "unknown format (upgrade dlm): " + name, unknown: true}
}

// parseNames parses a parent's children and sorts them by sequence number. That
// is the order of creation unless one of them is unordered.
func parseNames(names []string) []*node {
	nodes := make([]*node, len(names))
	for i, name := range names {
		nodes[i] = parseName(name)
	}
	slices.SortFunc(nodes, func(a, b *node) int { return cmp.Compare(a.seq, b.seq) })
	return nodes
}
