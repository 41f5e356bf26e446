package raftlock

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/backends/raftlock/internal/peer"
)

// addressBook finds members that are not at their stored addresses. Changing
// those needs a leader, and electing one needs the members to find each other.
// A wrong entry is harmless, because each connection names the ID it expects.
type addressBook struct {
	due chan struct{} // requests a survey

	mu        sync.Mutex
	found     map[string]string // by ID: where the member last responded, unless that is its stored address
	announced map[string]string // by ID: the address in its last incoming connection
	callers   map[string]string // by listed address: the ID in its last incoming connection
	reported  []string          // where other members find those that this node could not
	surveyed  time.Time
}

func newAddressBook() *addressBook {
	return &addressBook{
		due: make(chan struct{}, 1), found: make(map[string]string), announced: make(map[string]string), callers: make(map[string]string),
	}
}

// locate returns the node with the address to dial.
func (b *addressBook) locate(node endpoint) endpoint {
	b.mu.Lock()
	defer b.mu.Unlock()
	node.Addr = cmp.Or(b.found[node.ID], node.Addr)
	return node
}

func (b *addressBook) requestSurvey() {
	select {
	case b.due <- struct{}{}:
	default:
	}
}

// refreshAfter requests a survey if the last one is older than maxAge.
func (b *addressBook) refreshAfter(maxAge time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.surveyed) >= maxAge {
		b.requestSurvey()
	}
}

func (b *addressBook) announce(m member, addr string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if addr != cmp.Or(b.announced[m.ID], m.Addr) {
		b.announced[m.ID] = addr
		b.requestSurvey()
	}
}

func (b *addressBook) noteCaller(addr, id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.callers[addr] != id {
		b.callers[addr] = id
		b.requestSurvey()
	}
}

// hints returns the addresses that may lead to a member which has moved.
func (b *addressBook) hints() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Concat(b.reported, slices.Collect(maps.Values(b.found)), slices.Collect(maps.Values(b.announced)))
}

// update records where the members responded. The stored address has priority,
// so a copy of a data directory cannot divert the traffic of its original.
func (b *addressBook) update(self string, members []member, responses []probed) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.surveyed, b.reported = time.Now(), nil
	missing := map[string]bool{self: true} // another address for this node reveals a copy
	for _, m := range members {
		switch addrs := addressesOf(m.ID, responses); {
		case m.ID == self:
		case len(addrs) == 0:
			missing[m.ID] = true
		case slices.Contains(addrs, m.Addr):
			delete(b.found, m.ID)
		case !slices.Contains(addrs, b.found[m.ID]):
			b.found[m.ID] = addrs[0]
		}
	}
	for _, p := range responses {
		for _, m := range p.info.Members {
			if missing[m.ID] {
				b.reported = append(b.reported, m.Addr)
			}
		}
	}
	removed := func(id, _ string) bool {
		return !slices.ContainsFunc(members, func(m member) bool { return m.ID == id })
	}
	maps.DeleteFunc(b.found, removed)
	maps.DeleteFunc(b.announced, removed)
}

func addressesOf(id string, responses []probed) (addrs []string) {
	for _, p := range responses {
		if p.info.Self.ID == id && !p.info.Copy {
			addrs = append(addrs, p.Addr)
		}
	}
	return addrs
}

// learnAddress notes the address that a node gives when it connects.
func (n *Node) learnAddress(h peer.Hello) {
	if m, ok := n.member(h.From); ok && m.ID != n.self.ID && isDialable(h.Addr) {
		n.book.announce(m, h.Addr)
	} else if !ok && slices.Contains(n.cfg.Peers, h.Addr) {
		n.book.noteCaller(h.Addr, h.From)
	}
}

// survey probes every address that the node knows, and updates the address book and
// the formation's record.
func (n *Node) survey(ctx context.Context) []probed {
	if n.cfg.standalone() {
		return nil
	}
	members := n.members()
	addrs := append(n.book.hints(), n.cfg.Peers...)
	for _, m := range members {
		addrs = append(addrs, m.Addr)
	}
	slices.Sort(addrs)
	addrs = slices.DeleteFunc(slices.Compact(addrs), func(addr string) bool { return !isDialable(addr) })
	responses := n.askAll(ctx, atAddresses(addrs), controlRequest{Action: actionProbe, Sender: n.introduction()})
	n.book.update(n.self.ID, members, responses)
	_ = n.advance(func(m formation.Moment) { m.Observe(responsesOf(responses)) })
	return responses
}

// atAddresses returns targets that stand for whichever node has the address.
func atAddresses(addrs []string) (targets []member) {
	for _, addr := range addrs {
		targets = append(targets, member{Endpoint: endpoint{Addr: addr}})
	}
	return targets
}
