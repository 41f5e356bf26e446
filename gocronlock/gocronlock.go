package gocronlock

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/go-dlm/dlm"
)

// Options configures a [Locker]. Nil means the defaults.
type Options struct {
	// Prefix is prepended to job names to form lock keys. All schedulers must use
	// the same one. Defaults to "gocron/".
	Prefix string
}

const defaultPrefix = "gocron/"

// Locker is a [gocron.Locker]. It is safe for concurrent use.
type Locker struct {
	m       dlm.LockManager
	minHold time.Duration
	prefix  string

	mu   sync.Mutex
	jobs map[string]*dlm.Once // by name
}

var (
	_ gocron.Locker  = (*Locker)(nil)
	_ gocron.Lock    = lock{}
	_ gocron.Elector = (*Elector)(nil)
)

// NewLocker returns a locker. After a job starts on one node, no other node starts
// it until it has finished and minHold has passed since its start.
//
// minHold must exceed three times the skew between the schedulers. It must be
// below the job's interval minus twice the skew, or runs are skipped.
//
// Give each job a unique name that is the same on all nodes, with [gocron.WithName].
func NewLocker(m dlm.LockManager, minHold time.Duration, opts *Options) (*Locker, error) {
	l := &Locker{m: m, minHold: minHold, prefix: defaultPrefix, jobs: make(map[string]*dlm.Once)}
	if opts != nil && opts.Prefix != "" {
		l.prefix = opts.Prefix
	}
	// A prefix is as good as a job for finding out what is wrong.
	if _, err := dlm.NewOnce(m, l.prefix, minHold); err != nil {
		return nil, err
	}
	return l, nil
}

// Lock implements [gocron.Locker]. If another node has claimed the run, the error
// matches [dlm.ErrHeld]. gocron skips the run after any error.
func (l *Locker) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	once, err := l.job(job)
	if err != nil {
		return nil, err
	}
	claim, err := once.Claim(ctx, "")
	if err != nil {
		return nil, err
	}
	return lock{claim}, nil
}

func (l *Locker) job(name string) (*dlm.Once, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if once := l.jobs[name]; once != nil {
		return once, nil
	}
	once, err := dlm.NewOnce(l.m, l.prefix+name, l.minHold)
	if err == nil {
		l.jobs[name] = once
	}
	return once, err
}

// Wait blocks until all jobs and their minimum holds have ended, or returns the
// context's error. On stores whose locks end with the process, call it after
// shutting down the scheduler and before exiting; see [dlm.Once].
func (l *Locker) Wait(ctx context.Context) error {
	l.mu.Lock()
	var jobs []*dlm.Once
	for _, once := range l.jobs {
		jobs = append(jobs, once)
	}
	l.mu.Unlock()
	for _, once := range jobs {
		if err := once.Wait(ctx); err != nil {
			return err
		}
	}
	return nil
}

// unlockTimeout bounds an Unlock whose context has ended already, as gocron's
// does when a scheduler is shut down.
const unlockTimeout = 5 * time.Second

// lock is a [gocron.Lock].
type lock struct{ claim *dlm.Claim }

// Unlock implements [gocron.Lock].
func (l lock) Unlock(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockTimeout)
	defer cancel()
	return l.claim.End(ctx)
}

// ErrNotLeader is returned by [Elector.IsLeader] on a node that is not the leader.
var ErrNotLeader = errors.New("gocronlock: another node leads")

// Elector is a [gocron.Elector]. It is safe for concurrent use.
type Elector struct{ election *dlm.LeaderElection }

// NewElector returns an elector that lets a scheduler run jobs while its node is
// the leader. The caller starts the election (see [dlm.LeaderElection.Start]) and
// stops it after the scheduler.
func NewElector(election *dlm.LeaderElection) (*Elector, error) {
	if election == nil {
		return nil, fmt.Errorf("%w: election is nil", dlm.ErrInvalid)
	}
	return &Elector{election}, nil
}

// IsLeader implements [gocron.Elector]. It does not contact the store.
func (e *Elector) IsLeader(context.Context) error {
	if !e.election.IsLeader() {
		return ErrNotLeader
	}
	return nil
}
