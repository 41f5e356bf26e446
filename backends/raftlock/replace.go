package raftlock

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/driver"
)

// errNameTaken refuses a new node that cannot be told from a member.
var errNameTaken = fmt.Errorf("%w: the name is taken", driver.ErrInvalid)

// predecessor returns the member that a new node replaces, or the zero member.
// This runs on the leader.
func (n *Node) predecessor(ctx context.Context, node endpoint) (member, error) {
	members := n.members()
	if !slices.ContainsFunc(members, func(m member) bool { return m.Name == node.Name || m.Addr == node.Addr }) {
		return member{}, nil
	}
	running := map[string]string{n.self.ID: n.self.Name}
	for _, p := range n.survey(ctx) {
		if p.err == nil && !p.info.Copy {
			running[p.info.Self.ID] = p.info.Self.Name
		}
	}
	if err := ctx.Err(); err != nil {
		return member{}, err
	}
	return choosePredecessor(node, members, running)
}

// choosePredecessor picks the missing member with the node's name or, failing
// that, its address. running has the current names of the other members, by ID.
func choosePredecessor(node endpoint, members []member, running map[string]string) (member, error) {
	var namesakes []member
	var atAddress member
	for _, m := range members {
		name, runs := running[m.ID]
		if !runs {
			name = m.Name
		}
		if name == node.Name {
			namesakes = append(namesakes, m)
		}
		if !runs && m.Addr == node.Addr && atAddress.Name != node.Name {
			atAddress = m
		}
	}
	if len(namesakes) == 0 || atAddress.Name == node.Name {
		return atAddress, nil
	}
	if len(namesakes) > 1 {
		return member{}, fmt.Errorf("%w: %d members are named %s", errNameTaken, len(namesakes), node.Name)
	}
	old := namesakes[0]
	if _, runs := running[old.ID]; runs {
		return member{}, fmt.Errorf("%w: member %s (%s) is running at %s", errNameTaken, old.Name, old.ID, old.Addr)
	}
	return old, nil
}

// explainNameTaken turns the leader's errNameTaken into this node's refusal.
func explainNameTaken(err error) error {
	if !errors.Is(err, errNameTaken) {
		return err
	}
	return &refusal{Cause: formation.NameTaken, Detail: "The leader reports: " + err.Error() + "."}
}
