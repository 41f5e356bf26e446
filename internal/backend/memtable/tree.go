package memtable

import "math/rand/v2"

// treeNode makes a reader a node of a treap that is ordered by token. The tree
// finds the readers whose bound is low enough without visiting the others. No
// result depends on its shape.
type treeNode struct {
	token int64 // of the first grant
	bound int64 // at most the ID of the party's oldest live ticket

	priority    uint64
	lowest      int64 // the lowest bound in the subtree
	left, right *reader
}

// put adds rd to the tree n, which may be nil, or removes it. It returns the new root.
func (n *reader) put(rd *reader, member bool) *reader {
	below, rest := n.split(rd.token)
	_, above := rest.split(rd.token + 1)
	if member {
		rd.priority = rand.Uint64()
		below = below.join(rd.withChildren(nil, nil))
	}
	return below.join(above)
}

func (n *reader) withChildren(left, right *reader) *reader {
	n.left, n.right, n.lowest = left, right, n.bound
	for _, child := range []*reader{left, right} {
		if child != nil {
			n.lowest = min(n.lowest, child.lowest)
		}
	}
	return n
}

// split returns the trees of the tokens below the given one, and of the rest.
func (n *reader) split(token int64) (below, rest *reader) {
	if n == nil {
		return nil, nil
	}
	if n.token < token {
		below, rest = n.right.split(token)
		return n.withChildren(n.left, below), rest
	}
	below, rest = n.left.split(token)
	return below, n.withChildren(rest, n.right)
}

// join appends a tree of higher tokens.
func (n *reader) join(above *reader) *reader {
	switch {
	case n == nil:
		return above
	case above == nil:
		return n
	case n.priority > above.priority:
		return n.withChildren(n.left, n.right.join(above))
	}
	return above.withChildren(n.join(above.left), above.right)
}

// next returns the first reader after a token whose bound is at most upTo, or nil.
func (n *reader) next(after, upTo int64) *reader {
	if n == nil || n.lowest > upTo {
		return nil
	}
	if n.token > after {
		if found := n.left.next(after, upTo); found != nil {
			return found
		}
		if countVisit != nil {
			countVisit()
		}
		if n.bound <= upTo {
			return n
		}
	}
	return n.right.next(after, upTo)
}
