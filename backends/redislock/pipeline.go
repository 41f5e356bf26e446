package redislock

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
)

// carry makes the calls of a batch.
func (d *dispatcher) carry(batch []*call) {
	ctx, cancel := batchContext(batch)
	defer cancel()
	d.exchange(ctx, batch, false)

	var again []*call
	for _, c := range batch {
		if c.unknownScript() {
			again = append(again, c)
		}
	}
	if len(again) > 0 {
		d.exchange(ctx, again, true)
	}
	var apart []*call
	for _, c := range batch {
		if c.place > 0 && d.splits(c.cmd.Err()) {
			c.alone = true
			apart = append(apart, c)
		}
	}
	if len(apart) > 0 {
		d.carry(apart)
	}
	if slices.ContainsFunc(batch, func(c *call) bool { return unreached(c.err) }) {
		d.reload()
	}
}

// splits says that a command was refused because it makes several calls: each of them
// may be allowed.
func (d *dispatcher) splits(err error) bool {
	if err == nil {
		return false
	}
	if redis.HasErrorPrefix(err, "CROSSSLOT") {
		d.spread.Store(true)
		return true
	}
	return redis.HasErrorPrefix(err, "NOPERM") || redis.HasErrorPrefix(err, "OOM")
}

// batchContext returns a context that ends when no call of the batch has any
// use for it.
func batchContext(batch []*call) (context.Context, context.CancelFunc) {
	if len(batch) == 1 {
		return batch[0].ctx, func() {}
	}
	var latest time.Time
	for _, c := range batch {
		deadline, ok := c.ctx.Deadline()
		if !ok {
			return context.WithCancel(context.WithoutCancel(batch[0].ctx))
		}
		if deadline.After(latest) {
			latest = deadline
		}
	}
	return context.WithDeadline(context.WithoutCancel(batch[0].ctx), latest)
}

// prepare makes the command of a call.
func (c *call) prepare(ctx context.Context, full bool) {
	args := c.script.begin(full, len(c.keys), len(c.args)+len(c.shared))
	for _, key := range c.keys {
		args = append(args, key)
	}
	args = append(args, c.args...)
	c.expect(newCommand(ctx, append(args, c.shared...)...), 0)
}

// expect sets the command that makes the call, and its place if there are others.
func (c *call) expect(cmd command, place int) {
	c.cmd, c.place = cmd, place
	c.reply, c.unacked, c.err = nil, nil, nil
}

// begin returns the beginning of the arguments of a command that calls a script, with
// room for the others.
func (s *script) begin(full bool, keys, args int) []any {
	list := make([]any, 0, 3+keys+args)
	if full {
		list = append(list, "eval", s.source)
	} else {
		list = append(list, "evalsha", s.sha)
	}
	return append(list, keys)
}

// prepareAll makes the commands of calls, as few as can be.
func (d *dispatcher) prepareAll(ctx context.Context, batch []*call, full bool) []command {
	var commands []command
	var groups [][]*call
	for _, c := range batch {
		if c.script.together == nil || c.alone || d.spread.Load() {
			c.prepare(ctx, full)
			commands = append(commands, c.cmd)
			continue
		}
		i := slices.IndexFunc(groups, func(group []*call) bool {
			return len(group) < maxTogether && group[0].script == c.script && slices.Equal(group[0].shared, c.shared)
		})
		if i < 0 {
			i = len(groups)
			groups = append(groups, make([]*call, 0, len(batch)))
		}
		groups[i] = append(groups[i], c)
	}
	for _, group := range groups {
		commands = append(commands, prepareTogether(ctx, group, full))
	}
	return commands
}

// prepareTogether makes one command for calls of the same script.
func prepareTogether(ctx context.Context, group []*call, full bool) command {
	first := group[0]
	if len(group) == 1 {
		first.prepare(ctx, full)
		return first.cmd
	}
	args := first.script.together.begin(full, len(group)*len(first.keys), 2+len(first.shared)+len(group)*len(first.args))
	for _, c := range group {
		for _, key := range c.keys {
			args = append(args, key)
		}
	}
	args = append(args, len(first.keys), len(first.args))
	args = append(args, first.shared...)
	for _, c := range group {
		args = append(args, c.args...)
	}
	cmd := newCommand(ctx, args...)
	for i, c := range group {
		c.expect(cmd, i+1)
	}
	return cmd
}

// exchange sends the commands of the calls and takes their answers.
//
// Even a single call is sent as a pipeline. go-redis has a separate connection pool for
// pipelines, so locks keep working while the application's commands fill the main pool.
func (d *dispatcher) exchange(ctx context.Context, batch []*call, full bool) {
	if slices.ContainsFunc(batch, func(c *call) bool { return c.ack }) {
		for _, c := range batch {
			c.prepare(ctx, full)
		}
		if d.cluster != nil {
			d.askCluster(ctx, batch)
		} else {
			d.ask(ctx, route{}, batch)
		}
		return
	}
	pipe := d.client.Pipeline()
	for _, cmd := range d.prepareAll(ctx, batch, full) {
		_ = pipe.Process(ctx, cmd)
	}
	settle(batch, exec(ctx, pipe))
}

func exec(ctx context.Context, pipe redis.Pipeliner) error {
	return guarded(func() error {
		_, err := pipe.Exec(ctx)
		return err
	})
}

// settle takes the answers of a pipeline.
func settle(batch []*call, err error) {
	for _, c := range batch {
		c.settle(err)
	}
}

// settle takes the answer to a call. The error is that of all that was sent with it.
func (c *call) settle(err error) {
	c.reply, c.err = c.cmd.Val(), c.cmd.Err()
	if c.err == nil && c.reply == nil {
		c.err = err // the command was not reached
	}
	if c.err != nil || c.place == 0 {
		return
	}
	answers, _ := c.reply.([]any)
	if len(answers) < c.place {
		c.err = fmt.Errorf("redislock: unexpected reply: %v", c.reply)
		return
	}
	c.reply = answers[c.place-1]
	if refusal, ok := c.reply.(string); ok {
		c.err = nestedError(refusal)
	}
}

// ask sends calls through one connection, and behind them the question how many
// replicas have what they wrote.
func (d *dispatcher) ask(ctx context.Context, to route, batch []*call) {
	pipe := d.client.Pipeline()
	if to.node != nil {
		pipe = to.node.Pipeline()
	}
	for _, c := range batch {
		if to.asking {
			_ = pipe.Process(ctx, newCommand(ctx, "asking"))
		}
		_ = pipe.Process(ctx, c.cmd)
	}
	wait := newCommand(ctx, "wait", d.replicas, d.timeout.Milliseconds())
	_ = pipe.Process(ctx, wait)
	settle(batch, exec(ctx, pipe))
	unacked := d.waitError(wait)
	for _, c := range batch {
		c.unacked = unacked
	}
}

// waitError returns why a WAIT command did not confirm enough replicas, or nil.
func (d *dispatcher) waitError(wait command) *ServerError {
	acked, err := wait.Int()
	switch {
	case err != nil && isForbidden(err):
		return &ServerError{Problem: ProblemPermission, Detail: "replica acknowledgement needs the WAIT command", Err: err}
	case err != nil:
		return &ServerError{Problem: ProblemAcknowledgement, Detail: "WAIT failed", Err: err}
	case acked < d.replicas:
		return &ServerError{
			Problem: ProblemAcknowledgement, Detail: fmt.Sprintf("%d of %d replicas within %v", acked, d.replicas, d.timeout),
		}
	}
	return nil
}
