package server

import (
	"cmp"
	"context"
	"encoding/binary"
	"math"
	"slices"
	"strconv"
)

// The calls of a batch that acquire or release an exclusive lock are merged into one command.
// It runs a plain script (redislock's lua/plain.lua), which serves only locks without waiters
// and declines the other calls. Those are then sent as they are, like any call that is alone.

// Plain describes a call to a plain script. The call's Keys must be [LockKeys], and it must
// have one owner.
type Plain struct {
	// Script is nil if the call cannot be merged.
	Script    *Script
	Retention int64
	// Token is that of a release. The other fields belong to an acquisition.
	Token   int64
	TTL     int64
	Channel string
	Enqueue bool
}

const (
	// RetainNot is the retention of a record that is deleted when its lock is free.
	RetainNot = -1
	// declined is a plain script's reply to a call that it has left alone.
	declined = 0
	// spareSuffix names a key that never exists, on which plain scripts try their commands.
	spareSuffix = "{" + ProbeTag + "}:x"
)

// runMerged is runBatch with as few commands as possible.
func (c *Conn) runMerged(batch []*request) {
	if len(batch) == 1 || c.Cluster != nil || c.QuorumNode {
		c.runBatch(batch)
		return
	}
	ctx, cancel := batchContext(batch)
	defer cancel()
	groups := c.group(batch)
	if len(groups) == len(batch) || !c.IsSingle(ctx) {
		c.runBatch(batch)
		return
	}
	commands := make([]*request, len(groups))
	for i, group := range groups {
		commands[i] = c.merge(ctx, group)
	}
	c.runBatch(commands)
	var alone []*request
	for i, group := range groups {
		switch {
		case len(group) == 1:
		case HasCode(commands[i].err, "NOMULTIKEY"):
			c.multiKeyDenied.Store(true)
			alone = append(alone, group...)
		case HasCode(commands[i].err, "UNMERGE", "NOPERM", "CROSSSLOT"):
			alone = append(alone, group...) // nothing has run, and each call may be allowed by itself
		default:
			alone = append(alone, c.distribute(commands[i])...)
		}
	}
	if len(alone) > 0 {
		c.runBatch(alone)
	}
}

// group returns the requests of each command.
func (c *Conn) group(batch []*request) (groups [][]*request) {
	var alone [][]*request
	for i, r := range batch {
		if r.Plain.Script == nil || c.contended.has(r.Keys[0]) {
			alone = append(alone, batch[i:i+1])
			continue
		}
		at := slices.IndexFunc(groups, func(group []*request) bool { return mergeable(group[0].Call, r.Call) })
		if at < 0 {
			at = len(groups)
			groups = append(groups, make([]*request, 0, len(batch)-i))
		}
		groups[at] = append(groups[at], r)
	}
	return append(groups, alone...)
}

// mergeable reports whether two calls agree in all that a command states only once. That
// includes the retention of kept records, which is the same for all calls of a Conn.
func mergeable(a, b *Call) bool {
	return a.Plain.Script == b.Plain.Script && a.Plain.Channel == b.Plain.Channel && a.Plain.Enqueue == b.Plain.Enqueue && a.Term == b.Term
}

// merge returns the request that runs a group. It reorders the group.
func (c *Conn) merge(ctx context.Context, group []*request) *request {
	if len(group) == 1 {
		return group[0]
	}
	kept := 0
	for i, r := range group {
		if r.Plain.Retention != RetainNot {
			group[kept], group[i] = r, group[kept]
			kept++
		}
	}
	first := group[0]
	call := &Call{Script: first.Plain.Script, Keys: c.mergeKeys(group), Args: []any{c.mergeArgs(group, kept), first.Term}, Term: first.Term}
	for _, r := range group {
		call.Ack, call.MinAcks = call.Ack || r.Ack, max(call.MinAcks, r.MinAcks)
	}
	return &request{Call: call, ctx: ctx, merged: group}
}

// acquires tells the two kinds of plain call apart.
func (p *Plain) acquires() bool { return p.Token == 0 }

func (c *Conn) mergeKeys(group []*request) []string {
	keys := make([]string, 0, 3*len(group)+1)
	for _, r := range group {
		keys = append(keys, r.Keys[0])
	}
	if group[0].Plain.acquires() {
		for _, r := range group {
			keys = append(keys, r.Keys[0]+cancelledSuffix)
		}
		for _, r := range group {
			keys = append(keys, r.Keys[len(r.Keys)-1]) // the mark
		}
	}
	return append(keys, c.Prefix+spareSuffix)
}

// mergeArgs packs the arguments of a plain script. The kept records come first in the group.
func (c *Conn) mergeArgs(group []*request, kept int) string {
	first := &group[0].Plain
	packed := make([]byte, 0, 128+64*len(group))
	packed = packInt(packInt(packed, first.Retention), int64(kept))
	packed = packFlag(packed, !c.multiKeyDenied.Load())
	if first.acquires() {
		packed = packFlag(packText(packed, first.Channel), first.Enqueue)
	}
	var digits [20]byte
	for _, r := range group {
		packed = packText(packed, r.Owners[0])
		if first.acquires() {
			packed = packText(packed, strconv.AppendInt(digits[:0], r.Plain.TTL, 10)) // records store it as text
		} else {
			packed = packInt(packed, r.Plain.Token)
		}
	}
	return string(packed)
}

// packText appends a MessagePack "str 32".
func packText[T string | []byte](packed []byte, text T) []byte {
	return append(binary.BigEndian.AppendUint32(append(packed, 0xdb), uint32(len(text))), text...)
}

// packFlag appends 1 or 0, which MessagePack writes as that byte.
func packFlag(packed []byte, set bool) []byte {
	if set {
		return append(packed, 1)
	}
	return append(packed, 0)
}

// packInt appends a MessagePack "float 64". That is Lua's own type, whereas a server with 32
// bits would cut an integer short. Tokens are below 2^53, so the value is exact.
func packInt(packed []byte, n int64) []byte {
	return binary.BigEndian.AppendUint64(append(packed, 0xcb), math.Float64bits(float64(n)))
}

// distribute gives each request its part of the merged reply. It returns those that must be
// sent again by themselves: declined calls, which include the releases that have run on the
// wrong server, and grants that were not read back.
func (c *Conn) distribute(command *request) (again []*request) {
	group, reply := command.merged, command.reply
	acquires := group[0].Plain.acquires()
	fields := len(group)
	if acquires {
		fields *= 2 // with the read-backs
	}
	err := cmp.Or(command.err, reply.ExpectLen(fields))
	for i, r := range group {
		r.err = err
		if err != nil {
			continue
		}
		r.reply = NewReply(reply.fields[i])
		r.reply.Unacked = reply.Unacked
		switch result := reply.fields[i].(type) {
		case string:
			r.err = scriptError(result)
		case int64:
			if result == declined {
				c.contended.add(r.Keys[0])
				again = append(again, r)
			} else if acquires && reply.fields[len(group)+i] != any(true) {
				c.distrust()
				again = append(again, r)
			}
		}
	}
	return again
}
