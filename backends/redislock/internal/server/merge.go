package server

import (
	"cmp"
	"context"
	"slices"
	"strings"
)

// Mergeable lets one command run several calls of the script, which saves server time.
// The prelude is a part of the script that then runs only once. A cancellable script
// must return a grant as an integer, and any other script a status.
func (s *Script) Mergeable(prelude *Script) *Script {
	s.merged = &Script{body: func() string {
		body := strings.Replace(s.body(), prelude.body(), "", 1)
		return prelude.body() + "local function run(KEYS, ARGV)\n" + body + "end\n" + readLua(lua, "merge")
	}}
	return s
}

// runMerged is runBatch with as few commands as possible.
func (c *Conn) runMerged(batch []*request) {
	if len(batch) == 1 || c.Cluster != nil || c.QuorumNode {
		c.runBatch(batch)
		return
	}
	ctx, cancel := batchContext(batch)
	defer cancel()
	groups := groupByScript(batch)
	if len(groups) == len(batch) || !c.IsSingle(ctx) {
		c.runBatch(batch)
		return
	}
	commands := make([]*request, len(groups))
	for i, group := range groups {
		commands[i] = merge(ctx, group)
	}
	c.runBatch(commands)
	var alone []*request
	for i, group := range groups {
		switch {
		case len(group) == 1:
		case HasCode(commands[i].err, "UNMERGE", "NOPERM", "CROSSSLOT"):
			alone = append(alone, group...) // nothing has run, and each call may be allowed by itself
		default:
			alone = append(alone, c.distribute(commands[i], group)...)
		}
	}
	if len(alone) > 0 {
		c.runBatch(alone)
	}
}

func groupByScript(batch []*request) (groups [][]*request) {
	for _, r := range batch {
		i := slices.IndexFunc(groups, func(group []*request) bool {
			return r.Script.merged != nil && group[0].Script == r.Script && len(group[0].Args) == len(r.Args) && group[0].Term == r.Term
		})
		if i < 0 {
			i, groups = len(groups), append(groups, nil)
		}
		groups[i] = append(groups[i], r)
	}
	return groups
}

func merge(ctx context.Context, group []*request) *request {
	first, n := group[0], len(group)
	if n == 1 {
		return first
	}
	call := &Call{Script: first.Script.merged, Keys: make([]string, 0, n*(len(first.Keys)+1)), Args: mergeArgs(group), Term: first.Term}
	for _, r := range group {
		call.Ack, call.MinAcks = call.Ack || r.Ack, max(call.MinAcks, r.MinAcks)
		call.Keys = append(call.Keys, r.Keys...)
		if r.Script.cancellable {
			call.Keys = append(call.Keys, r.Keys[0]+cancelledSuffix)
			call.Owners = append(call.Owners, r.Owners...)
		}
	}
	return &request{Call: call, ctx: ctx}
}

// mergeArgs returns the arguments of lua/merge.lua. A value that all calls have is sent once.
func mergeArgs(group []*request) []any {
	first := group[0]
	varies := make([]byte, len(first.Args))
	for i, arg := range first.Args {
		varies[i] = '0'
		if slices.ContainsFunc(group, func(r *request) bool { return r.Args[i] != arg }) {
			varies[i] = '1'
		}
	}
	args := make([]any, 0, len(group)*(len(varies)+1)+2)
	for _, r := range group {
		if r.Script.cancellable {
			args = append(args, r.id)
		}
		for i, arg := range r.Args {
			if r == first || varies[i] == '1' {
				args = append(args, arg)
			}
		}
	}
	if first.Script.cancellable {
		return append(args, len(group), "1"+string(varies))
	}
	return append(args, len(group), string(varies))
}

// distribute gives each request its part of the merged reply. It returns those that may
// have run on the wrong server: grants that were not read back, and releases that found
// no grant.
func (c *Conn) distribute(merged *request, group []*request) (doubtful []*request) {
	for i, r := range group {
		if r.err = cmp.Or(merged.err, merged.reply.ExpectLen(len(group)+len(merged.Owners))); r.err != nil {
			continue
		}
		r.reply = NewReply(merged.reply.fields[i])
		r.reply.Unacked = merged.reply.Unacked
		switch result := merged.reply.fields[i].(type) {
		case string:
			r.err = scriptError(result)
		case int64:
			if r.Script.cancellable && merged.reply.fields[len(group)+i] != any(true) {
				c.distrust()
				doubtful = append(doubtful, r)
			} else if !r.Script.cancellable && result != StatusOK {
				doubtful = append(doubtful, r)
			}
		}
	}
	return doubtful
}
