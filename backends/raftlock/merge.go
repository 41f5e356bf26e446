package raftlock

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

// A split ends when an operator empties the directories of all clusters but one.
// This file makes the remaining cluster respect the tokens and leases of the others.

// remains is what outlives a cluster whose data is discarded.
type remains struct {
	Token int64         `json:"token"` // the last one issued
	Lease time.Duration `json:"lease"` // until the last one ends
}

// remains returns nil unless the node leads, because its state may be behind.
func (n *Node) remains() *remains {
	if server, _ := n.session.load(); server == nil {
		return nil
	}
	n.fsm.mu.RLock()
	defer n.fsm.mu.RUnlock()
	token, lease := n.fsm.machine.Outstanding()
	return &remains{token, lease}
}

func (n *Node) describeLeases() string {
	switch r := n.remains(); {
	case r == nil:
		return "Only a leader reports leases."
	case r.Lease > 0:
		return hasLeases + (r.Lease + time.Second - 1).Truncate(time.Second).String() + ", and does not renew them."
	}
	return noLeases
}

// introduction is what a node in a conflict tells the peers that it probes.
func (n *Node) introduction() *nodeInfo {
	info := n.info()
	if !info.Halted {
		return nil
	}
	info.Remains = n.remains()
	return &info
}

// answerProbe exchanges remains with a node of another cluster.
func (n *Node) answerProbe(sender *nodeInfo) nodeInfo {
	info := n.info()
	if sender != nil && n.isForeign(*sender) {
		n.recordRemains(*sender)
		if info.Alone && sender.Alone {
			_ = n.updateRivals(func(rivals map[string]rival) { // a failure halts the node
				rivals[sender.Self.Addr] = rivals[sender.Self.Addr].observe(*sender, []probed{{info: *sender}})
			})
		}
		if info.Alone || info.Halted {
			info.Remains = n.remains()
		}
	}
	return info
}

// historyKey is the key of the peerHistory, beside the term and the vote.
var historyKey = []byte("PeerHistory")

// peerHistory is what a node remembers about nodes outside its cluster.
type peerHistory struct {
	store raft.StableStore

	mu sync.Mutex
	peerRecords
}

type peerRecords struct {
	// Shrunk says that all other voters were removed, and Former is the peer list of that time.
	Shrunk bool     `json:"shrunk,omitempty"`
	Former []string `json:"former,omitempty"`
	// Met has the maximum TTL of the clusters that the node met before it had one, by peer address.
	Met map[string]time.Duration `json:"met,omitempty"`
	// Token is the highest one that another cluster has reported.
	Token int64 `json:"token,omitempty"`
	// Rivals has the clusters whose leases may outlast a conflict, by peer address.
	Rivals map[string]rival `json:"rivals,omitempty"`
}

func (h *peerHistory) load(store raft.StableStore) error {
	h.store, h.Met, h.Rivals = store, make(map[string]time.Duration), make(map[string]rival)
	data, err := store.Get(historyKey)
	if err != nil && err.Error() != "not found" { // the library's convention
		return err
	}
	if len(data) > 0 && json.Unmarshal(data, &h.peerRecords) != nil {
		return fmt.Errorf("%w: the peer history is not JSON", wire.ErrDamaged)
	}
	return nil
}

func (h *peerHistory) hasShrunk() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.Shrunk
}

func (h *peerHistory) wasPeer(addr string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Contains(h.Former, addr)
}

// updateHistory stores the history if change reports that it has changed it.
func (n *Node) updateHistory(change func(*peerRecords) bool) error {
	h := &n.history
	h.mu.Lock()
	defer h.mu.Unlock()
	if !change(&h.peerRecords) {
		return nil
	}
	data, err := json.Marshal(h.peerRecords)
	if err == nil {
		err = h.store.Set(historyKey, data)
	}
	if err != nil {
		n.haltOnStorage(err)
	}
	return err
}

func (n *Node) rememberPeers() error {
	return n.updateHistory(func(h *peerRecords) bool {
		h.Shrunk, h.Former = true, n.cfg.Peers
		return true
	})
}

func (n *Node) recordRemains(from nodeInfo) {
	r := from.Remains
	if r == nil || !n.isForeign(from) {
		return
	}
	_ = n.updateHistory(func(h *peerRecords) bool { // a failure halts the node
		changed := r.Token > h.Token
		h.Token = max(h.Token, r.Token)
		return changed
	})
}

// absorbRemains runs on the leader before it adds a node, which may have been in
// another cluster. Tokens continue above those reported, and above the clock, which
// covers clusters that nobody saw. Grants pause for the leases of its rivals.
func (n *Node) absorbRemains(ctx context.Context, addr string) error {
	carried := Backup{GrantDelay: n.rivalLeases(addr)}
	n.history.mu.Lock()
	carried.TokenFloor = min(n.history.Token, state.MaxTokenFloor)
	n.history.mu.Unlock()
	if err := n.apply(ctx, carried.op(state.Restore)).Err; err != nil || carried.GrantDelay == 0 {
		return err
	}
	n.cfg.Logger.Warn("grants are paused until the leases of a merged cluster have run out; "+
		"if they end sooner, run `dlm cluster shorten-pause`", "grant_delay", carried.GrantDelay)
	return n.updateRivals(func(rivals map[string]rival) { clear(rivals) })
}
