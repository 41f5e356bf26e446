package runner

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/handle"
	"github.com/go-dlm/dlm/cmd/dlm/internal/keeper"
)

// RunAttached is like [Run] for a lock that a keeper holds, and leaves that lock held. The
// client must be attached. Of env, it needs neither the store nor the journal.
func RunAttached(ctx context.Context, env Env, h handle.Handle, client *keeper.Client, args []string) error {
	j := newJob(newRequest(&env, &Lock{Key: strings.Join(h.Keys(), ",")}), &Command{Args: args})
	defer j.close()
	j.attached = &attachment{Client: client}
	for _, lock := range h.Locks {
		j.attached.locks = append(j.attached.locks, &dlm.Lock{Key: lock.Key, Value: lock.Value, Token: lock.Token, TTL: lock.TTL})
	}
	j.lock, j.renewed = j.attached.locks[0], client.Renewed()
	if h.Pool != "" {
		j.vars = itemVars(h.Items(), h.Tokens())
	}
	err := j.supervise(ctx)
	switch {
	case j.attached.stopped:
		return &failure.Error{Kind: failure.Lost}
	case j.diedOfCtrlC:
		j.out.Flush()
		j.dieOfInterrupt()
	}
	return err
}

// attachment is the holding of a job whose lock a keeper holds.
type attachment struct {
	*keeper.Client
	locks   []*dlm.Lock // only their fields can be used
	stopped bool        // the keeper has had the command stopped
}

// Extend has the keeper renew the lock.
func (a *attachment) Extend(ctx context.Context, _ time.Duration) error { return a.Renew(ctx) }

// Release leaves the lock to its keeper. Like a real release, it reveals a loss that nobody has noticed.
func (a *attachment) Release(ctx context.Context) error {
	if err := a.Renew(ctx); errors.As(err, new(*dlm.LostError)) {
		return err
	}
	return nil
}

// keeperStops receives a reason when the keeper wants to release the job's lock.
func (j *job) keeperStops() <-chan string {
	if j.attached == nil {
		return nil
	}
	return j.attached.Stop()
}

// stopForKeeper asks the command to end, unless a signal has done so already. Many programs
// abort their cleanup at the second one.
func (j *job) stopForKeeper(reason string) {
	if j.interrupted {
		return
	}
	j.interrupted, j.attached.stopped = true, true
	j.out.Say("giving up %s: %s; stopping the command", j.name, display.Printable(reason))
	j.proc.Signal(syscall.SIGTERM)
}
