package dlm

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

// ElectionCallbacks are the functions that [LeaderElection.Run] calls for each
// term. Any of them may be nil. Every call of OnElected is paired with one of
// OnLost. A node's next term begins only after all callbacks have returned.
//
// If a callback panics, the node cancels the term's context and resigns. The panic
// then continues in the caller of Run; after Start, it crashes the process.
//
// OnLost and OnOverrun must not call Stop or StepDown, which would wait for them.
type ElectionCallbacks struct {
	// OnElected does the leader's work. The term is a fencing token, larger than
	// that of every earlier leader. [LockFromContext] returns the leader's lock.
	//
	// The context is canceled before another node can lead: when the lease is lost
	// or cannot be renewed (see ElectionConfig.Grace), by StepDown or Stop, and
	// with the context of Run. After a loss, its [context.Cause] matches [ErrLost].
	// OnElected must then return. Until it does, the node keeps renewing the lease
	// and does not resign.
	//
	// Returning early does not end the term. Call StepDown if the work has failed,
	// or use [LeaderElection.Lead], which resigns when its function returns.
	OnElected func(ctx context.Context, term int64)
	// OnLost is called when the term's context has been canceled and OnElected has
	// returned. IsLeader is false by then. The node resigns when OnLost returns, or
	// after one TTL, so OnLost can stop work that OnElected started.
	//
	// If the lease was lost, OnLost waits at most 100ms for OnElected. In a process
	// that is paused just as its term begins, it can even start before OnElected.
	OnLost func(term int64)
	// OnOverrun is called before OnLost if OnElected is still running 100ms after
	// the lease was lost. Another node may be leading by then. A program that must
	// not have two active leaders should exit here.
	OnOverrun func(term int64)
}

// LeaderElection is one node in an election. Of the nodes that campaign for a key,
// one is the leader; when it resigns or dies, the next takes over. The election is
// a lock on the key: the candidates are its waiters, and the term is its fencing
// token.
//
// Use [LeaderElection.Lead] to run a function as leader, or [LeaderElection.Run] to
// campaign continuously with callbacks.
//
// A leader that cannot reach the store stops leading within one TTL. But one that
// was paused past its deadline can act before it notices, and work that ignores its
// context keeps running. Only a resource that checks the term is safe from that.
//
// A LeaderElection is safe for concurrent use. Stop it before you close the manager:
// [Manager.Close] ends the term as a loss, and does not renew the lease while the
// leader's work stops.
type LeaderElection struct {
	m      OptionsManager
	key    string
	nodeID string
	cfg    ElectionConfig
	grace  lease.Grace
	unfair bool // a node that resigns could overtake the waiting candidates

	mu   sync.Mutex
	run  *electionRun // the latest, or nil
	term *term        // the current one, or nil
}

// electionRun is one call of Lead, Run or Start.
type electionRun struct {
	cancel context.CancelFunc
	done   chan struct{} // closed when the run and its callbacks have returned
	err    error         // set before done is closed
}

func (r *electionRun) end() {
	r.cancel()
	close(r.done)
}

// NewLeaderElection returns a node of the election on the key. It does not contact
// the store. Call Lead, Run or Start to campaign, or Leader or Watch to observe. All
// nodes must use the same key, and nothing else may lock it.
//
// The node id is what observers see of the leader. It must be at most 128 bytes of
// printable UTF-8 without spaces. Two nodes with the same id still exclude each
// other. A nil cfg selects the defaults.
//
// The manager must renew its locks. If it has a LockConfig.MaxHold, that must
// exceed the grace period, and a term lasts at most MaxHold minus the grace period.
// An invalid argument gives an error that matches [ErrInvalid].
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
	conf, grace, err := cfg.withDefaults(m)
	if err != nil {
		return nil, err
	}
	return &LeaderElection{m: m, key: key, nodeID: nodeID, cfg: conf, grace: grace, unfair: !m.Properties().FairQueue}, nil
}

// Run campaigns, leads and campaigns again until ctx ends or Stop is called. It then
// waits for the callbacks, resigns and returns. The context of OnElected is derived
// from ctx. callbacks may be nil.
//
// After a requested stop, Run returns nil, or the error from releasing the lock or
// leaving the queue. If that matches [ErrIndeterminate], the next leader may have
// to wait for the TTL.
//
// Run retries store failures without limit, including refused credentials, and
// reports them to the manager's [Observer]. It returns early only if the manager is
// closed ([ErrClosed]) or the key is in use for something else ([ErrInvalid]).
//
// If the node is already campaigning, the error matches [ErrInvalid]. Run can be
// called again after it has returned.
func (e *LeaderElection) Run(ctx context.Context, callbacks *ElectionCallbacks) error {
	r, ctx, err := e.begin(ctx)
	if err != nil {
		return err
	}
	return e.serve(ctx, r, callbacks)
}

// Start calls Run in the background and returns at once. Stop ends the run and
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
			return nil, nil, invalidf("the election is already running")
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	e.run = &electionRun{cancel: cancel, done: make(chan struct{})}
	return e.run, ctx, nil
}

// serve executes a run that begin has registered.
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
		// Clear the owner: re-entry would let two nodes of one process lead at once.
		lock, err := e.m.Acquire(WithOwner(ctx, ""), e.key, e.cfg.TTL, &AcquireOptions{Label: e.nodeID})
		switch {
		case err == nil:
			asked := false // the term ended on request, not by a loss
			asked, err = e.lead(ctx, lock, cb)
			if ctx.Err() != nil || unrecoverable(err) {
				return err
			}
			switch {
			case !asked && time.Since(began) < e.cfg.MaxRetryInterval: // back off if terms are lost quickly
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

// Stop ends Lead, Run or Start, and waits until the node has left the election. It
// returns the error that Run would return. If ctx ends first, Stop returns the
// context's error and can be called again. If nothing was started, it does nothing.
//
// Called with a term's context, Stop does not wait, and affects only the run that
// the term belongs to.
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

// StepDown ends the current term. It cancels the term's context, and resigns once
// the leader's work and OnLost have returned. Under Run or Start, the node rejoins
// at the back of the queue, and leads again at once if the queue is empty. If the
// node is not the leader, StepDown does nothing.
//
// StepDown waits until the node has resigned, and returns the error of the release.
// If that matches [ErrIndeterminate], the next leader may have to wait for the TTL.
// If ctx ends first, StepDown returns the context's error and the node still resigns.
//
// Called with a term's context, StepDown does not wait, and affects only that term.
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

// IsLeader reports whether this node is the leader. The result can be stale at once,
// so run the leader's work under the term's context, and fence its writes with the term.
func (e *LeaderElection) IsLeader() bool { return e.leading() != nil }

// Term returns the current term if this node is the leader, and 0 otherwise. Each
// term is larger than all earlier ones.
func (e *LeaderElection) Term() int64 {
	if t := e.leading(); t != nil {
		return t.lock.Token
	}
	return 0
}

// NodeID returns the id of this node.
func (e *LeaderElection) NodeID() string { return e.nodeID }
