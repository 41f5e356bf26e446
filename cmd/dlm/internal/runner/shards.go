package runner

import (
	"context"
	"errors"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/interrupt"
	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
	"github.com/go-dlm/dlm/cmd/dlm/internal/supervise"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/internal/shard"
)

// member is one dlm run --shards or --shard-file: a member of a shard group, with a job for
// each shard that it owns.
type member struct {
	*request
	cmd      *Command
	file     *shardFile                  // nil if the shards have numbers
	takePart func(context.Context) error // runs the group
	leave    context.CancelFunc

	mu       sync.Mutex
	jobs     map[string]*job   // those that run, by key
	failed   map[string]string // the names of the shards whose last command has failed, by key
	joined   bool              // the store has responded, and the group has begun to run
	fatal    error             // why no further command may start
	reported time.Time         // when a failure of the store was last reported
}

func newMember(req *request, cmd *Command) *member {
	m := &member{request: req, cmd: cmd, jobs: make(map[string]*job), failed: make(map[string]string)}
	req.name = "the shard group " + display.Quote(req.key)
	req.observer, req.obtain = m, m.prepare
	return m
}

// run takes part in the group until a signal or a fatal error.
func (m *member) run(ctx context.Context) error {
	defer m.close()
	if _, err := supervise.LookPath(m.cmd.Args[0]); err != nil {
		return cannotExecute(m.cmd.Args[0], err) // before other members give up shards to this one
	}
	shards := m.cmd.Shards
	if m.cmd.ShardFile != "" {
		file, err := m.awaitShardFile()
		if err != nil {
			return err
		}
		m.file, shards = file, len(file.names)
	}
	if shards == 0 {
		m.out.Say("warning: %s lists no shards yet", display.Quote(m.cmd.ShardFile))
	}
	if err := m.acquire(ctx); err != nil {
		return beforeStart(err)
	}
	defer connect.CloseManager(m.manager, timeouts.Close)
	staying, leave := context.WithCancel(ctx)
	defer leave()
	m.mu.Lock()
	m.leave, m.joined = leave, true
	m.mu.Unlock()
	m.out.Notice("joining %s, which has %d shards", m.name, shards)
	if m.file != nil {
		go m.file.follow(staying, m.out)
	}
	result := make(chan error, 1)
	go func() { result <- m.takePart(staying) }()
	for {
		select {
		case err := <-result:
			return m.explain(ctx, err)
		case sig := <-m.signals:
			switch {
			case !interrupt.Is(sig):
				m.broadcast(sig)
			case staying.Err() == nil:
				m.out.Notice("%v; leaving %s", sig, m.name)
				leave()
			}
		}
	}
}

// awaitShardFile reads the file for the first time. A signal ends the wait for a pipe or a terminal.
func (m *member) awaitShardFile() (*shardFile, error) {
	file := &shardFile{path: m.cmd.ShardFile}
	result := make(chan error, 1)
	go func() { result <- file.load() }()
	for {
		select {
		case err := <-result:
			if err != nil {
				return nil, failure.Errorf(failure.Usage, "--shard-file: %s", display.PlainError(err))
			}
			return file, nil
		case sig := <-m.signals:
			if interrupt.Is(sig) {
				return nil, interruptedWhile(sig, "reading --shard-file")
			}
		}
	}
}

// prepare creates the group and checks that the store responds. It takes no lock: Run does,
// and would retry an unusable store without limit.
func (m *member) prepare(ctx context.Context) (*dlm.Lock, error) {
	if err := m.newGroup(); err != nil {
		return nil, err
	}
	_, err := m.manager.GetLock(ctx, shard.MembersKey(m.key))
	return nil, err
}

// newGroup sets takePart.
func (m *member) newGroup() error {
	// A move waits until no process of the command is left. The job itself limits that time.
	cfg := &dlm.ShardConfig{TTL: m.want.TTL, DrainTimeout: dlm.MaxTTL, MaxFailures: m.cmd.MaxFailures}
	if m.file != nil {
		group, err := dlm.NewNamedShardGroup(m.manager, m.key, m.file.names, cfg)
		m.file.group = group
		m.takePart = func(ctx context.Context) error { return group.Run(ctx, m.work) }
		return err
	}
	group, err := dlm.NewShardGroup(m.manager, m.key, m.cmd.Shards, cfg)
	work := func(ctx context.Context, number int) error { return m.work(ctx, strconv.Itoa(number)) }
	m.takePart = func(ctx context.Context) error { return group.Run(ctx, work) }
	return err
}

// explain turns the group's result into the member's.
func (m *member) explain(ctx context.Context, err error) error {
	if fatal := m.fatalError(); fatal != nil {
		return fatal
	}
	if f, ok := errors.AsType[*failure.Error](err); ok {
		return f.WithMessage("a shard's command keeps failing, so this member has left %s (see --max-failures)", m.name)
	}
	if err == nil || errors.Is(err, dlm.ErrInvalid) {
		return connect.StoreError(ctx, m.env.Store, err)
	}
	m.out.Say("warning: some locks of %s stay until they expire (--ttl %v): %s", m.name, m.want.TTL, display.PlainError(err))
	return nil
}

// work runs the command for a shard once. The group calls it again while it owns the shard.
func (m *member) work(ctx context.Context, name string) error {
	j := m.newJob(ctx, name)
	if !m.register(j) {
		<-ctx.Done() // the member is leaving
		return nil
	}
	defer m.unregister(j)
	err := j.launch(ctx)
	if err != nil {
		return m.notStarted(ctx, j, err)
	}
	m.out.Notice("started the command for %s (token %d)", j.name, j.lock.Token)
	j.loop(context.WithoutCancel(ctx))
	if j.supervisorDied {
		// To find what that supervisor left, dlm has killed all its descendants.
		m.fail(failure.Errorf(failure.Internal, "a supervisor died, so this member has killed its commands and left %s", m.name))
	}
	if j.plan.Cause() != stop.NotStopped {
		return nil // the command has not failed by itself
	}
	if code := j.exitCode(); code != 0 {
		m.out.Say("the command for %s exited with %d", j.name, code)
		m.noteFailure(j)
		return &failure.Error{Kind: failure.CommandFailed, Status: code}
	}
	return nil
}

// newJob returns the job for the shard whose lock is in ctx.
func (m *member) newJob(ctx context.Context, name string) *job {
	lock := dlm.LockFromContext(ctx)
	req := &request{
		env:       m.env,
		want:      m.want,
		sys:       m.sys,
		out:       m.out,
		key:       lock.Key,
		name:      "shard " + display.Quote(name),
		enclosing: m.enclosing,
		signals:   make(chan os.Signal, 8),
		trace:     m.trace,
		manager:   m.manager,
		lock:      lock,
	}
	j := newJob(req, m.cmd)
	j.vars, j.shardCtx = []string{"DLM_SHARD=" + name}, ctx
	return j
}

// notStarted handles a command that did not start. If it cannot be executed, neither can
// those of the other shards.
func (m *member) notStarted(ctx context.Context, j *job, err error) error {
	if ctx.Err() != nil || j.lock.Err() != nil || errors.Is(err, supervise.ErrTooLate) {
		return nil
	}
	m.fail(cannotExecute(m.cmd.Args[0], err))
	return nil
}

// fail makes the member leave, and dlm exit with the first such error.
func (m *member) fail(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.fatal == nil {
		m.fatal = err
	}
	m.leave()
}

func (m *member) fatalError() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.fatal
}

// register records a job, and reports whether it may start.
func (m *member) register(j *job) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.fatal == nil {
		m.jobs[j.key] = j
		delete(m.failed, j.key)
	}
	return m.fatal == nil
}

func (m *member) noteFailure(j *job) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.failed[j.key] = j.name
}

func (m *member) unregister(j *job) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.jobs, j.key)
}

// broadcast forwards a signal to all commands.
func (m *member) broadcast(sig os.Signal) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, j := range m.jobs {
		select {
		case j.signals <- sig:
		default:
		}
	}
}

// Observe implements [dlm.Observer]. It passes each event to the job of its key.
func (m *member) Observe(e dlm.Event) {
	m.mu.Lock()
	j, failed := m.jobs[e.Key], m.failed[e.Key]
	if e.Kind == dlm.EventReleased || e.Kind == dlm.EventLost {
		delete(m.failed, e.Key)
	}
	// The group retries without limit, so a lasting failure is reported once a minute.
	refusedName := e.Kind == dlm.EventShardFailed && errors.Is(e.Err, dlm.ErrInvalid)
	report := (e.Kind == dlm.EventStoreError || refusedName) && m.joined && time.Since(m.reported) >= time.Minute
	if report {
		m.reported = time.Now()
	}
	m.mu.Unlock()
	if report {
		m.out.Say("warning: a request to %v failed: %s; retrying", m.env.Store, display.PlainError(e.Err))
	}
	if e.Kind == dlm.EventAcquired && shard.IsWaiting(e.Value) {
		m.out.Notice("members of %s keep restarting, so this one waits up to %v for its share", m.name, shard.MaxJoinDelay*e.TTL)
	}
	if e.Kind == dlm.EventReleased && failed != "" {
		m.out.Notice("gave up %s, whose command fails here", failed)
	}
	if j != nil {
		j.Observe(e)
	}
}
