package verify

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/storeurl"
)

const (
	connectTimeout = 30 * time.Second
	releaseTimeout = 5 * time.Second
	retryInterval  = 250 * time.Millisecond
)

// assignment is what a client needs to know at its start.
type assignment struct {
	Header Header
	Target Target
	Files  storeurl.Files
	Starts int           // how often this client has been started
	Origin time.Duration // the machine's clock at the start of the run
}

// command is a message from the coordinator to a client. One field is set.
type command struct {
	StopLoad bool     `json:",omitempty"`
	Inspect  []string `json:",omitempty"`
	Ack      bool     `json:",omitempty"` // the register has handled a write
}

// maxCommands is how many commands an agent receives: StopLoad, then Inspect.
const maxCommands = 2

// agent is the client side of a run.
type agent struct {
	assignment
	now func() time.Duration
	// emit returns once the event would survive this process. For a write, it
	// waits for the register.
	emit     func(Event)
	commands <-chan command

	client  Client
	secrets *strings.Replacer
	lastID  atomic.Int64
}

// serve runs the workload and the coordinator's commands until ctx ends.
func (a *agent) serve(ctx context.Context, open Opener) error {
	a.secrets = secretsOf(a.Target.URL)
	if err := a.connect(ctx, open); err != nil || a.client == nil {
		return err
	}
	defer closeClient(a.client)
	stopLoad := a.startLoad(ctx)
	defer stopLoad()
	for {
		select {
		case <-ctx.Done():
			return nil
		case cmd := <-a.commands:
			if cmd.StopLoad {
				stopLoad()
				a.emit(Event{At: a.now(), Type: eventIdle})
			} else {
				a.inspect(ctx, cmd.Inspect)
			}
		}
	}
}

// connect sets a.client unless ctx ends first. It retries, because a client may be
// started during a fault.
func (a *agent) connect(ctx context.Context, open Opener) error {
	for ; ctx.Err() == nil; sleep(ctx, retryInterval) {
		err := a.connectOnce(ctx, open)
		if err == nil {
			break
		}
		if a.Starts == 1 && errors.Is(err, dlm.ErrInvalid) {
			return errors.New(a.describe(err))
		}
		a.emit(Event{At: a.now(), Type: eventConnect, Text: a.secrets.Replace(err.Error())})
	}
	return nil
}

// connectOnce opens a client and takes a lock, so that probes do not measure setup.
func (a *agent) connectOnce(ctx context.Context, open Opener) error {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	client, err := open(ctx, a.Target)
	if err != nil {
		return err
	}
	lock, err := client.Acquire(ctx, Request{Key: a.Header.Prefix + a.newProbeKey(), Kind: KindProbe, TTL: a.Header.TTL})
	if err == nil {
		err = lock.Release(ctx)
	}
	if err != nil {
		closeClient(client)
		return err
	}
	a.client = client
	return nil
}

func closeClient(c Client) {
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancel()
	_ = c.Close(ctx) // what cannot be released expires
}

// inspect polls the keys until all are free or the recovery limit has passed.
func (a *agent) inspect(ctx context.Context, keys []string) {
	keys = slices.Clone(keys)
	for limit := a.now() + a.Header.RecoveryLimit; ctx.Err() == nil; sleep(ctx, retryInterval) {
		last := a.now() >= limit
		var err error
		keys = slices.DeleteFunc(keys, func(key string) bool {
			used := true
			if err == nil {
				used, err = a.client.InUse(ctx, a.Header.Prefix+key)
			}
			return err == nil && !used
		})
		if len(keys) == 0 || last {
			a.emit(Event{At: a.now(), Type: eventInspect, Keys: keys, Outcome: outcomeOf(err), Text: a.describe(err)})
			return
		}
	}
}

// describe returns an error's text without secrets.
func (a *agent) describe(err error) string {
	if outcome := outcomeOf(err); outcome == outcomeOK || outcome == outcomeHeld {
		return ""
	}
	return a.secrets.Replace(err.Error())
}

// sleep reports whether ctx is still live after d.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-after(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// after is time.After with a timer that has not expired yet. In Go 1.26, the race
// detector can crash if two goroutines in a synctest bubble select on expired timers.
func after(d time.Duration) <-chan time.Time { return time.After(max(d, time.Nanosecond)) }
