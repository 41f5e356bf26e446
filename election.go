package dlm

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// ElectionCallbacks are told of the terms of a node. Each may be nil. For every
// call of OnElected there is one of OnLost, and no term begins before the
// callbacks of the one before have returned.
//
// A panic in a callback ends the term: its context ends, the leadership is
// given up, and then the panic goes on in the caller of Run, or in a goroutine
// of its own after Start, where it ends the process.
//
// OnLost and OnOverrun must not call Stop or StepDown, which would wait for them.
type ElectionCallbacks struct {
	// OnElected is the work of a leader. Its context ends with the leadership,
	// before anyone else can lead: when the lease is lost or cannot be renewed
	// (see ElectionConfig.Grace), on StepDown, on Stop, and with the context of
	// Run. [context.Cause] is the loss, if it was one, and
	// [LockFromContext] gets the lock. OnElected then has to return: the
	// leadership is given up only when it has, and renewed until then. However
	// long it takes, it holds up no renewal.
	//
	// The term is a fencing token: larger than that of every leader before. Pass
	// it on to what the work changes.
	//
	// The node goes on leading if OnElected returns early. Call StepDown if
	// the work has failed, and another node is to try.
	OnElected func(ctx context.Context, term int64)
	// OnLost is called once for each call of OnElected, when its context has
	// ended and OnElected has returned. If the lease was lost meanwhile, it waits
	// for OnElected no longer than 100ms. IsLeader says no by then. Unless the
	// lease was lost, the leadership is given up when OnLost has returned, or
	// one TTL later, so that what was started in OnElected can be stopped here.
	// (A term that is lost in the very moment in which it begins, in a process
	// that stands still just then, can have OnLost begin before OnElected.)
	OnLost func(term int64)
	// OnOverrun is called before OnLost if the lease was lost, and another node
	// may lead, while OnElected still has not returned 100ms later. A program that
	// must not have two leaders at work ends itself here.
	OnOverrun func(term int64)
}

// LeaderElection makes one of the nodes that campaign for a key the leader, and
// another one when it steps down, stops or dies. The election is a lock on that
// key, its queue are the nodes that stand by, and a term is the lock's fencing
// token.
//
// What is not guaranteed: a leader that was paused past the end of its lease
// can act for a moment before it notices, and work that does not heed its
// context goes on. Only a resource that checks the term is safe from that.
// While the store cannot be reached, nobody leads for longer than a TTL.
//
// It is safe for concurrent use. Stop it before the manager is closed: Close
// ends the term as a loss, and stops renewing while the callbacks return.
type LeaderElection struct {
	m      OptionsManager
	key    string
	nodeID string
	cfg    ElectionConfig
	late   time.Duration // by how much a renewal may be late, if the lease is long enough
	unfair bool          // whoever releases the lock may get it again before those who wait

	mu   sync.Mutex
	run  *electionRun // the last one, or nil
	term *term        // the present one, or nil
}

// electionRun is one call of Run or Start.
type electionRun struct {
	cancel context.CancelFunc
	done   chan struct{} // closed when nothing of it runs any more
	err    error         // set before done is closed
}

func (r *electionRun) end() {
	r.cancel()
	close(r.done)
}

// NewLeaderElection returns a node of the election on the key. It does nothing
// yet: call Run or Start, or, for a mere observer, Leader or Watch. All nodes
// must use the same key, which nothing else may lock.
//
// The node id is what observers learn of the leader: up to 128 bytes of
// printable UTF-8 without spaces. Two nodes with the same id are two nodes all
// the same. A nil cfg means the defaults.
//
// The manager must renew its locks; its LockConfig.MaxHold bounds a term, less the
// grace, and must be longer than that. Whatever is wrong with an argument, the error
// matches [ErrInvalid], and names the field and its bound.
func NewLeaderElection(m OptionsManager, key, nodeID string, cfg *ElectionConfig) (*LeaderElection, error) {
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	if err := checkKey(key); err != nil {
		return nil, err
	}
	if nodeID == "" {
		return nil, invalidf("node id is empty")
	}
	if err := checkLabel("node id", nodeID); err != nil {
		return nil, err
	}
	conf, late, err := cfg.withDefaults(m)
	if err != nil {
		return nil, err
	}
	return &LeaderElection{m: m, key: key, nodeID: nodeID, cfg: conf, late: late, unfair: !m.Properties().FairQueue}, nil
}

// Run campaigns, leads, and campaigns again, until ctx ends or Stop is called.
// It then gives the leadership up, after the work has stopped, and returns when
// nothing of the election runs any more. The context of OnElected is derived
// from ctx. The callbacks are not changed by Run; nil means none.
//
// Run returns nil if it was asked to end, or the error of the last release or
// withdrawal, such as one matching [ErrIndeterminate]: another node may then have
// to wait for the TTL. It ends by itself, with the error, if going on is pointless: the
// manager was closed ([ErrClosed]), or the key is in use for something else
// ([ErrInvalid]). It retries failures of the store, refused credentials included,
// for as long as it takes, and reports them to the manager's [Observer].
//
// If the election runs already, the error matches [ErrInvalid]. It may be run
// again once it has ended.
func (e *LeaderElection) Run(ctx context.Context, callbacks *ElectionCallbacks) error {
	r, ctx, err := e.begin(ctx)
	if err != nil {
		return err
	}
	return e.serve(ctx, r, callbacks)
}

// Start is Run in the background: it returns at once, and Stop ends it and
// returns its error.
func (e *LeaderElection) Start(ctx context.Context, callbacks *ElectionCallbacks) error {
	r, ctx, err := e.begin(ctx)
	if err != nil {
		return err
	}
	go func() { _ = e.serve(ctx, r, callbacks) }() // Stop returns the error
	return nil
}

// begin makes sure that there is one run at a time.
func (e *LeaderElection) begin(ctx context.Context) (*electionRun, context.Context, error) {
	if ctx == nil {
		return nil, nil, invalidf("context is nil")
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.run != nil {
		select {
		case <-e.run.done:
		default:
			return nil, nil, invalidf("the election runs already")
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	e.run = &electionRun{cancel: cancel, done: make(chan struct{})}
	return e.run, ctx, nil
}

// serve is the life of a run.
func (e *LeaderElection) serve(ctx context.Context, r *electionRun, callbacks *ElectionCallbacks) error {
	defer r.end()
	var cb ElectionCallbacks
	if callbacks != nil {
		cb = *callbacks
	}
	r.err = e.campaign(ctx, &cb)
	return r.err
}

// campaign leads whenever it is the node's turn.
func (e *LeaderElection) campaign(ctx context.Context, cb *ElectionCallbacks) error {
	failures := 0
	for {
		began := time.Now()
		// An owner for re-entry would let two nodes of a process lead at once.
		lock, err := e.m.Acquire(WithOwner(ctx, ""), e.key, e.cfg.TTL, &AcquireOptions{Label: e.nodeID})
		switch {
		case err == nil:
			asked := false // the term ended as somebody wanted it
			asked, err = e.lead(ctx, lock, cb)
			if ctx.Err() != nil || unrecoverable(err) {
				return err
			}
			switch {
			case !asked && time.Since(began) < e.cfg.MaxRetryInterval: // terms that do not last are failures
				if failures++; failures > 1 {
					sleep(ctx, ctx, e.cfg.backoff(failures-1))
				}
			case e.unfair:
				failures = 0
				sleep(ctx, ctx, e.cfg.backoff(1))
			default:
				failures = 0
			}
		case ctx.Err() != nil && errors.Is(err, ErrIndeterminate):
			return err
		case ctx.Err() != nil:
			return nil
		case unrecoverable(err):
			return err
		default:
			failures++
			sleep(ctx, ctx, e.cfg.backoff(failures))
		}
		if ctx.Err() != nil {
			return nil
		}
	}
}

// Stop ends Run or Start, and waits until nothing of it runs any more, or until
// ctx ends; Stop may then be called again. It returns the error of the run (see
// Run) or of the context. Called with the context that OnElected was given, it
// does not wait, and ends the run of that term only. If nothing was started, it
// does nothing.
func (e *LeaderElection) Stop(ctx context.Context) error {
	if ctx == nil {
		return invalidf("context is nil")
	}
	if within := e.termOf(ctx); within != nil {
		within.run.cancel()
		return nil
	}
	e.mu.Lock()
	r := e.run
	e.mu.Unlock()
	if r == nil {
		return nil
	}
	r.cancel()
	select {
	case <-r.done:
		return r.err
	default:
	}
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return fmt.Errorf("dlm: the election is still ending: %w", ctxErr(ctx))
	}
}

// StepDown gives the leadership up: the context of OnElected ends, and as soon
// as it and OnLost have returned, the next node in the queue leads. This node
// queues up again, behind the others; if there are none, it leads again at once.
//
// StepDown waits until the leadership has been given up, or until ctx ends, but
// what it began goes on all the same. Called with the context that OnElected was
// given, it does not wait, and ends that term only. It returns the error of the release: if it matches
// [ErrIndeterminate], the others may have to wait for the TTL. If the node does
// not lead, it does nothing.
func (e *LeaderElection) StepDown(ctx context.Context) error {
	if ctx == nil {
		return invalidf("context is nil")
	}
	if within := e.termOf(ctx); within != nil {
		within.cancel(nil)
		return nil
	}
	e.mu.Lock()
	t := e.term
	e.mu.Unlock()
	if t == nil {
		return nil
	}
	t.cancel(nil)
	select {
	case <-t.over:
		return t.err
	default:
	}
	select {
	case <-t.over:
		return t.err
	case <-ctx.Done():
		return fmt.Errorf("dlm: the leader is still stepping down: %w", ctxErr(ctx))
	}
}

// IsLeader says whether this node leads. The answer may be old as soon as it is
// given: work that must not outlive the leadership belongs under the context of
// OnElected, and what it changes should check the term.
func (e *LeaderElection) IsLeader() bool { return e.leading() != nil }

// Term returns the term that this node leads, or 0 if it does not lead. Terms
// rise strictly from leader to leader.
func (e *LeaderElection) Term() int64 {
	if t := e.leading(); t != nil {
		return t.lock.Token
	}
	return 0
}

// NodeID returns the id of this node.
func (e *LeaderElection) NodeID() string { return e.nodeID }
