package raftlock

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/backends/raftlock/internal/peer"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

// Package formation decides which cluster a node belongs to, and whether it may grant.
// This file gives that package its inputs, stores its record and publishes its verdict.

// recordKey is the key of the formation.Record, beside the term and the vote.
var recordKey = []byte("PeerHistory")

// sharedFormation lets the node's goroutines share a formation.State.
type sharedFormation struct {
	// mu guards state. It is never held during I/O, so a node whose disk has stalled
	// still responds to probes.
	mu    sync.Mutex
	state *formation.State

	// saveMu is held from encoding the record until it is stored, so an older record
	// never replaces a newer one. It guards saved, which encodes what the disk has.
	saveMu sync.Mutex
	saved  []byte
}

// load creates the state from the stored record.
func (f *sharedFormation) load(settings formation.Settings, store raft.StableStore) error {
	data, err := store.Get(recordKey)
	if err != nil && err.Error() != "not found" { // the library's convention
		return err
	}
	var record formation.Record
	if len(data) > 0 && json.Unmarshal(data, &record) != nil {
		return fmt.Errorf("%w: the peer history is not JSON", wire.ErrDamaged)
	}
	f.state = formation.New(settings, record, time.Now())
	f.saved, err = json.Marshal(record)
	return err
}

// save stores the record if it has changed.
func (f *sharedFormation) save(store raft.StableStore) error {
	f.saveMu.Lock()
	defer f.saveMu.Unlock()
	f.mu.Lock()
	data, err := json.Marshal(f.state.Record)
	f.mu.Unlock()
	if err != nil || bytes.Equal(data, f.saved) {
		return err
	}
	if err := store.Set(recordKey, data); err != nil {
		return err
	}
	f.saved = data
	return nil
}

// consult runs a step of the formation that leaves the record unchanged.
func consult[T any](n *Node, step func(formation.Moment) T) T {
	leader, _ := n.leader()
	local := formation.Local{Cluster: n.currentCluster(), Members: n.members(), Leader: leader, LastIndex: n.raft.LastIndex()}
	n.formation.mu.Lock()
	defer n.formation.mu.Unlock()
	return step(n.formation.state.At(local, time.Now()))
}

// advance runs a step of the formation, and stores the record. An error has halted
// the node, so only a caller that would go on to act needs to check it.
func (n *Node) advance(step func(formation.Moment)) error {
	consult(n, func(m formation.Moment) struct{} {
		step(m)
		return struct{}{}
	})
	err := n.formation.save(n.store.Log)
	if err != nil {
		n.haltOnStorage(err)
	}
	return err
}

// recoverShrink looks for the removal of the other voters under an older release. It
// must run before trackMemberTTL, whose record shows that a newer release has run.
func (n *Node) recoverShrink() error {
	if !consult(n, formation.Moment.MayHaveShrunk) {
		return nil
	}
	snapshot, logged, err := n.store.Memberships()
	if err != nil {
		return err
	}
	past := formation.Past{Unrecorded: n.memberTTL.Load() == storage.MemberTTL{}}
	for _, conf := range append(logged, snapshot.Configuration) {
		for _, m := range membersOf(conf) {
			past.HadOtherVoters = past.HadOtherVoters || m.Voter && m.ID != n.self.ID
		}
	}
	if snapshot.ConfigurationIndex > 1 { // the first entry is the membership of the founders
		for _, m := range membersOf(snapshot.Configuration) {
			if m.ID == n.self.ID {
				past.CompactedAddr = m.Addr
			}
		}
	}
	return n.advance(func(m formation.Moment) { m.RecoverShrink(past) })
}

func (n *Node) isForeign(info nodeInfo) bool {
	return consult(n, func(m formation.Moment) bool { return m.IsForeign(info.Report) })
}

// responsesOf converts the results of probes.
func responsesOf(results []probed) []formation.Response {
	responses := make([]formation.Response, len(results))
	for i, p := range results {
		responses[i] = formation.Response{Addr: p.Addr, Report: p.info.Report, Err: p.err}
	}
	return responses
}

// watchPeers keeps the verdict current. It surveys the peers often while something
// is wrong, and otherwise seldom.
func (n *Node) watchPeers() {
	for n.cfg.Listener != nil && n.ctx.Err() == nil && !n.isCopy() {
		survey := formation.Survey{Responses: responsesOf(n.survey(n.ctx))}
		var witnesses []member
		for _, w := range consult(n, func(m formation.Moment) []endpoint { return m.Witnesses(survey.Responses) }) {
			witnesses = append(witnesses, member{Endpoint: w})
		}
		survey.Witnesses = responsesOf(n.probeAll(n.ctx, witnesses))
		if n.ctx.Err() != nil {
			return
		}
		rest := n.decide(survey) - n.cfg.pollInterval()
		sleep(n.ctx, n.cfg.pollInterval())
		if rest <= 0 {
			continue
		}
		select {
		case <-n.ctx.Done():
		case <-n.book.due:
		case <-time.After(rest):
		}
	}
}

// decide publishes the verdict on a survey, and returns how long the next can wait.
func (n *Node) decide(survey formation.Survey) (next time.Duration) {
	old, _ := n.refusal.load()
	var verdict *refusal
	var foreign []formation.Response
	_ = n.advance(func(m formation.Moment) {
		verdict, next = m.Decide(survey)
		foreign = m.ForeignPeers(survey.Responses)
		if verdict != nil && verdict.Mergeable {
			verdict = verdict.WithLeases(n.remains())
		}
		// This is part of the step, so that no peer hears of a halt before it is in force.
		if !verdict.Equal(old) {
			n.refusal.store(verdict)
		}
	})
	if verdict.HasCause(formation.Copy) {
		n.port.Disconnect()
	}
	if verdict.Conflict() && !old.Conflict() {
		n.book.requestSurvey() // notifies the peers, before an operator stops this node
	}
	n.logVerdict(old, verdict)
	n.logPeers(verdict, survey.Responses, foreign)
	return next
}

// surveyWithoutLeader keeps the verdict current while the node has no leader.
func (n *Node) surveyWithoutLeader() {
	for sleep(n.ctx, n.cfg.HeartbeatTimeout) {
		if consult(n, formation.Moment.MissesLeader) {
			n.book.refreshAfter(n.cfg.HeartbeatTimeout)
		}
	}
}

// noteClaim handles a connection that was meant for another node at this address.
func (n *Node) noteClaim(h peer.Hello) {
	_ = n.advance(func(m formation.Moment) {
		if m.NoteClaim(h.Cluster.ID, h.MaxTTL) {
			n.book.requestSurvey()
		}
	})
}

// remains returns nil unless the node leads, because its state may be behind.
func (n *Node) remains() *formation.Remains {
	if server, _ := n.session.load(); server == nil {
		return nil
	}
	n.fsm.mu.RLock()
	defer n.fsm.mu.RUnlock()
	token, lease := n.fsm.machine.Outstanding()
	return &formation.Remains{Token: token, Lease: lease}
}

// introduction is what a node in a conflict sends to the peers that it probes.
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
	if sender == nil {
		return info
	}
	var sendRemains bool
	_ = n.advance(func(m formation.Moment) { sendRemains = m.NoteProbe(sender.Report) })
	if sendRemains {
		info.Remains = n.remains()
	}
	return info
}

// checkGrowth keeps a cluster of one from growing out of a split. This runs on the leader.
func (n *Node) checkGrowth(ctx context.Context) error {
	if len(n.votersExcept(n.self.ID)) > 0 {
		return nil // spares the survey
	}
	responses := responsesOf(n.survey(ctx))
	r := consult(n, func(m formation.Moment) *refusal { return m.CheckGrowth(responses) })
	if r != nil {
		return fmt.Errorf("raftlock: node %s admits no members: %v. %s", n.self.Name, r.Cause, r.Detail)
	}
	return nil
}
