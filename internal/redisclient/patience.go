package redisclient

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// A client's WithTimeout returns a copy that shares its pools but has none of its hooks, and
// one of those may rename keys. A command that needs a longer timeout is therefore marked and
// sent on the client itself. It passes all hooks, and the last one, a relay, hands it to the copy.

// Patience gives commands other read and write timeouts than their client has; see [Once].
// It serves one command or pipeline.
type Patience struct {
	node    *redis.Client
	cluster *redis.ClusterClient
	timeout time.Duration
	relayed bool
	spare   bool
}

// hasRelay says whether a client has got a relay.
var hasRelay added[bool]

// NewPatience is for commands that are sent on node. If they are sent on the node's cluster
// client instead, pass that too: they then go to node whatever their keys are, and redirects
// may not be followed. It returns nil if this version of go-redis does not allow a relay.
func NewPatience(node *redis.Client, cluster *redis.ClusterClient, timeout time.Duration) *Patience {
	if !addOnce(&hasRelay, node, func() bool { return copyDropsHooks(node) && addRelay(node) }) {
		return nil
	}
	if cluster != nil {
		addOnce(&hasRelay, cluster, func() bool { return addRelay(cluster) })
	}
	return &Patience{node: node, cluster: cluster, timeout: timeout}
}

// OnSpare sends the pipeline on a new connection outside the client's pools, if the server
// accepts one. It returns p, which may be nil.
func (p *Patience) OnSpare() *Patience {
	if p != nil {
		p.spare = true
	}
	return p
}

// Once returns what to send in place of cmd, so that the client never retries it. Only then
// does a failure to connect prove that nothing was sent. The patience can be nil. It applies
// to the command's whole pipeline.
func Once(cmd *redis.Cmd, patience *Patience) redis.Cmder {
	if patience == nil {
		return onceCommand{cmd}
	}
	return markedCommand{onceCommand{cmd}, patience}
}

// onceCommand keeps the methods of *redis.Cmd, because a hook may use them.
type onceCommand struct{ *redis.Cmd }

func (onceCommand) NoRetry() bool { return true }

type markedCommand struct {
	onceCommand
	patience *Patience
}

// copyDropsHooks reports whether WithTimeout behaves as described above. If a version of
// go-redis kept the hooks, a relayed command would pass them twice.
func copyDropsHooks(client *redis.Client) bool {
	probe, private := new(relay), client.WithTimeout(time.Second)
	private.AddHook(probe)
	probe.inProcessChain.Store(false)
	private.WithTimeout(time.Second)
	return !probe.inProcessChain.Load()
}

// relay is the hook that diverts marked commands. It must not bypass a hook that was added
// after it. go-redis builds its chains anew for each hook that is added, so only the first
// function that a relay returns for a chain is certain to be the last in it.
type relay struct {
	client                          redis.UniversalClient
	inProcessChain, inPipelineChain atomic.Bool
	replace                         sync.Once
}

func addRelay(client redis.UniversalClient) bool {
	client.AddHook(&relay{client: client})
	return true
}

// DialHook implements [redis.Hook].
func (*relay) DialHook(next redis.DialHook) redis.DialHook { return next }

// ProcessHook implements [redis.Hook].
func (r *relay) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	last := !r.inProcessChain.Swap(true)
	return func(ctx context.Context, cmd redis.Cmder) error {
		p := r.patienceOf(cmd)
		if p == nil {
			return next(ctx, cmd)
		}
		defer r.finish(p, last)
		if !last {
			return next(ctx, cmd)
		}
		return r.target(p).Process(ctx, cmd)
	}
}

// ProcessPipelineHook implements [redis.Hook].
func (r *relay) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	last := !r.inPipelineChain.Swap(true)
	return func(ctx context.Context, cmds []redis.Cmder) error {
		p := r.patienceOf(cmds...)
		if p == nil {
			return next(ctx, cmds)
		}
		defer r.finish(p, last)
		if !last {
			return next(ctx, cmds)
		}
		target := r.target(p)
		if p.spare && r.client == p.node {
			if spare := openSpare(ctx, p.node.Options(), p.timeout); spare != nil {
				defer spare.Close()
				target = spare
			}
		}
		pipe := target.Pipeline()
		_ = pipe.BatchProcess(ctx, cmds...) // only queues the commands
		_, err := pipe.Exec(ctx)
		return err
	}
}

// patienceOf returns the mark of some commands, or nil if none is meant for this relay.
func (r *relay) patienceOf(cmds ...redis.Cmder) *Patience {
	for _, cmd := range cmds {
		marked, ok := cmd.(markedCommand)
		if ok && (r.client == marked.patience.node || r.client == marked.patience.cluster) {
			return marked.patience
		}
	}
	return nil
}

// target returns the client that takes a marked command over.
func (r *relay) target(p *Patience) *redis.Client {
	if r.client == p.cluster {
		return p.node // which has hooks and a relay of its own
	}
	return p.node.WithTimeout(p.timeout)
}

// finish adds a new relay for later commands if this one has found none at the end of the chain.
func (r *relay) finish(p *Patience, relayed bool) {
	if relayed {
		p.relayed = true
	} else if !p.relayed {
		r.replace.Do(func() { addRelay(r.client) })
	}
}
