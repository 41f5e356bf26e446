package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/internal/redisclient"
)

// sourceRule says which commands of a pipeline carry their script's source instead of its SHA-1.
// A request goes through these in order, for as long as the server does not know its script.
type sourceRule int

const (
	noSource sourceRule = iota
	// firstSource is for the first command of each script, which loads it for the others.
	firstSource
	// everySource is needed if that command was refused, or went to another server behind a proxy.
	everySource
)

// applies reports whether the last of some requests carries its source.
func (rule sourceRule) applies(requests []*request) bool {
	if rule != firstSource {
		return rule == everySource
	}
	last := len(requests) - 1
	return !slices.ContainsFunc(requests[:last], func(r *request) bool { return r.Script == requests[last].Script })
}

// uncached returns the requests whose scripts the server did not know.
func uncached(batch []*request) (requests []*request) {
	for _, r := range batch {
		if HasCode(r.err, "NOSCRIPT") {
			requests = append(requests, r)
		}
	}
	return requests
}

// nodeScript is a script on the cluster node with an address, or on the only server.
type nodeScript struct {
	addr   string
	script *Script
}

// timeToLoadScript is how much time a renewal must have to risk a round trip on finding out that
// its script is unknown. It allows for a slow server.
const timeToLoadScript = 15 * time.Second

// initialSources sends the source with the first renewal that lacks that time. The others
// leave it out, because it is a hundred times their size.
func (c *Conn) initialSources(r *request) sourceRule {
	if !r.Renewal {
		return noSource
	}
	if deadline, ok := r.ctx.Deadline(); ok && time.Until(deadline) > timeToLoadScript {
		return noSource
	}
	if _, loaded := c.loaded.LoadOrStore(nodeScript{addrOf(r.node), r.Script}, true); loaded {
		return noSource
	}
	return firstSource
}

// runBatch sets the reply or the error of each request.
func (c *Conn) runBatch(batch []*request) {
	ctx, cancel := batchContext(batch)
	defer cancel()
	if c.Cluster != nil {
		defer time.AfterFunc(hungNodeDelay, c.reloadSlots).Stop()
	}
	pending := batch
	for sources := c.initialSources(batch[0]); sources <= everySource && len(pending) > 0; sources++ {
		c.runPipeline(ctx, pending, sources)
		pending = uncached(pending)
	}
	if slices.ContainsFunc(batch, func(r *request) bool { return suggestsFailover(r.err) }) {
		c.reloadSlots()
	}
}

// batchContext ends at the latest deadline in the batch.
func batchContext(batch []*request) (context.Context, context.CancelFunc) {
	if len(batch) == 1 {
		return batch[0].ctx, func() {}
	}
	ctx := context.WithoutCancel(batch[0].ctx)
	var latest time.Time
	for _, r := range batch {
		deadline, ok := r.ctx.Deadline()
		if !ok {
			return ctx, func() {}
		}
		if deadline.After(latest) {
			latest = deadline
		}
	}
	return context.WithDeadline(ctx, latest)
}

// runPipeline uses a pipeline even for one request. go-redis has a separate pool for
// pipelines, so locks keep working while the application's commands fill the main pool.
func (c *Conn) runPipeline(ctx context.Context, batch []*request, sources sourceRule) {
	replicas := c.replicasFor(batch)
	ack := replicas > 0
	pipe, patience, direct := c.pipelineFor(ctx, batch, ack)
	verifyDatabase := c.database.pin(ctx, pipe)
	add := func(args ...any) *redis.Cmd {
		cmd := redis.NewCmd(ctx, args...)
		_ = pipe.Process(ctx, redisclient.Once(cmd, patience)) // only queues the command
		return cmd
	}
	clock := c.clockOf(batch[0].target)
	bound := clock.Bound()
	boundArg := any(bound.String())
	commands, readBacks := make([]*redis.Cmd, len(batch)), make([][]readBack, len(batch))
	for i, r := range batch {
		if direct && r.asking {
			add("asking")
		}
		commands[i] = add(r.commandArgs(sources.applies(batch[:i+1]), boundArg)...)
		if c.Cluster == nil {
			readBacks[i] = r.addReadBacks(add)
		}
	}
	var wait, replication, stats *redis.Cmd
	if ack {
		wait = add("wait", replicas, c.ReplicaTimeout.Milliseconds())
	}
	watchTerm := slices.ContainsFunc(batch, func(r *request) bool { return r.Ack && r.Term != "" })
	if watchTerm {
		replication, stats = add("info", "replication"), add("info", "stats")
	}
	start := time.Now()
	err := c.execute(ctx, batch[0].node, pipe, batch[0].Renewal)
	c.observeDuration(start)
	if err == nil {
		c.latency.Observe(time.Since(start))
	}
	misplaced := verifyDatabase()
	term := ""
	if watchTerm {
		term = termAfter(replication, stats)
	}
	for i, r := range batch {
		value, cmdErr := commands[i].Result()
		if value == nil {
			cmdErr = cmp.Or(cmdErr, err) // the pipeline failed before this command
		}
		value, now, timed := splitTime(value)
		if timed && !r.unknownNode { // the cluster client may have sent that to another node
			clock.Observe(bound, now)
		}
		r.reply = NewReply(value)
		r.err = cmp.Or(cmdErr, misplaced, r.appendReadBacks(readBacks[i]))
		if r.node != nil {
			r.reply.Node = r.node.Options().Addr
		}
		if r.Ack && ack {
			r.reply.Acked, r.reply.Unacked = c.acknowledged(r, wait, term)
		}
	}
}

// pipelineFor returns an empty pipeline for a batch, and the patience that its commands need.
// A direct one bypasses the cluster client.
func (c *Conn) pipelineFor(ctx context.Context, batch []*request, ack bool) (_ redis.Pipeliner, _ *redisclient.Patience, direct bool) {
	node, renewal := batch[0].node, batch[0].Renewal
	switch {
	case ack && node != nil: // WAIT covers only the writes of its own connection
		return node.Pipeline(), c.patience(ctx, node, nil, renewal), true
	case slices.ContainsFunc(batch, func(r *request) bool { return r.unknownNode || r.asking }):
		return c.client.Pipeline(), nil, false // the cluster client follows the redirect
	}
	return c.client.Pipeline(), c.patience(ctx, cmp.Or(node, c.Single), c.Cluster, renewal), false
}

// replicasFor returns how many replicas must acknowledge the batch.
func (c *Conn) replicasFor(batch []*request) (n int) {
	for _, r := range batch {
		if r.Ack {
			n = max(n, c.Replicas, r.MinAcks)
		}
	}
	return n
}

func execute(ctx context.Context, pipe redis.Pipeliner) (err error) {
	defer Package.Recover(&err)
	_, err = pipe.Exec(ctx)
	return err
}

func (r *request) commandArgs(withSource bool, bound any) []any {
	source, sha := r.Script.text()
	args := append(make([]any, 0, 6+len(r.Keys)+len(r.Args)), "evalsha", sha, len(r.Keys))
	if withSource {
		args[0], args[1] = "eval", source
	}
	for _, key := range r.Keys {
		args = append(args, key)
	}
	if r.Script.cancellable {
		args[2] = len(r.Keys) + 1
		args = append(args, r.Keys[0]+cancelledSuffix, r.id)
	}
	return append(append(args, r.Args...), bound)
}

// acknowledged returns how many replicas a WAIT command has confirmed, and why that is not
// enough for a request, or nil. The term is the primary's after WAIT.
func (c *Conn) acknowledged(r *request, wait *redis.Cmd, term string) (int, *Error) {
	acked, err := wait.Int()
	switch replicas := c.replicasFor([]*request{r}); {
	case isForbidden(err):
		return 0, &Error{Problem: ProblemPermission, Detail: "replica acknowledgement needs the WAIT command", Err: err}
	case err != nil:
		return 0, &Error{Problem: ProblemAcknowledgement, Detail: "WAIT failed", Err: err}
	case acked < replicas:
		return acked, &Error{Problem: ProblemAcknowledgement, Detail: fmt.Sprintf("%d of %d replicas within %v", acked, replicas, c.ReplicaTimeout)}
	case r.Term != "" && r.Term != term:
		return acked, &Error{Problem: ProblemAcknowledgement, Detail: "the primary or its replicas have changed meanwhile"}
	}
	return acked, nil
}
