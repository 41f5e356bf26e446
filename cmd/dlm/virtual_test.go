package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/runner"
	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
	"github.com/go-dlm/dlm/cmd/dlm/internal/supervise"
	"github.com/go-dlm/dlm/cmd/dlm/internal/traffic"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sharing"
	"github.com/go-dlm/dlm/memlock"
)

// virtualHosts maps the URL of each running virtual test to its *virtualHost.
var virtualHosts sync.Map

func init() {
	dlmurl.Register(func(url string, _ dlmurl.Env) (*dlmurl.Store, error) {
		h, _ := virtualHosts.Load(url)
		return &dlmurl.Store{Name: "virtual", Open: h.(*virtualHost).open}, nil
	}, "virtual")
}

// virtualHost runs one dlm in a synctest bubble, from its flags to the signals that it
// sends. The store is in memory. The command is simulated, and ignores SIGTERM.
type virtualHost struct {
	t      *testing.T
	began  time.Time
	store  *memlock.Store
	other  *dlm.Manager // another client, which no fault affects
	env    map[string]string
	stderr strings.Builder
	code   chan int
	// openHang is how long opening the store ignores its context before it fails.
	openHang time.Duration
	// session limits how far ahead a lock's deadline is, unless it is 0.
	session        time.Duration
	faultyReleases bool // the fault also applies to the release of a granted lock
	isDaemon       bool // the store takes reports; see reportingBackend

	mu          sync.Mutex
	fault       func(context.Context) error // applies to all but the release of a granted lock
	lastRenewal time.Duration               // when the store last received one
	renewals    int
	received    uint64 // on the connection to the store
	receivers   map[os.Signal]chan<- os.Signal
	log         []logEntry
	command     *virtualCommand // nil until it starts
}

// logEntry is something that happened to the command or to dlm.
type logEntry struct {
	what string
	at   time.Duration
}

func (e logEntry) String() string { return fmt.Sprintf("%s at %v", e.what, e.at) }

// released appends dlm's last steps to a log, at the time of its last entry.
func released(log ...logEntry) []logEntry {
	at := log[len(log)-1].at
	return append(log, logEntry{"release", at}, logEntry{"dlm exits", at})
}

// inVirtualTime runs a test with a new host.
func inVirtualTime(t *testing.T, test func(*testing.T, *virtualHost)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		h := &virtualHost{
			t: t, began: time.Now(), store: memlock.NewStore(), code: make(chan int, 1),
			receivers: map[os.Signal]chan<- os.Signal{},
		}
		url := fmt.Sprintf("virtual://host%p", h)
		h.env = map[string]string{"DLM_BACKEND": url}
		virtualHosts.Store(url, h)
		defer virtualHosts.Delete(url)
		var err error
		if h.other, err = memlock.NewLockManager(h.store, nil, nil); err != nil {
			t.Fatal(err)
		}
		defer h.other.Close(context.Background())
		test(t, h)
	})
}

func (h *virtualHost) main() *Main {
	return &Main{Out: io.Discard, Err: &h.stderr, system: h, LookupEnv: func(name string) (string, bool) {
		value, ok := h.env[name]
		return value, ok
	}}
}

// run starts dlm run on the key k, and returns when it is idle.
func (h *virtualHost) run(flags string) {
	go func() {
		code := h.main().Run(h.t.Context(), strings.Fields("run "+flags+" k /bin/sh"))
		h.record("dlm exits")
		h.code <- code
	}()
	synctest.Wait()
}

// expect waits for dlm, and checks its exit code, one of its messages, and the log.
func (h *virtualHost) expect(code int, message string, log ...logEntry) {
	h.t.Helper()
	select {
	case got := <-h.code:
		if msg := h.stderr.String(); got != code || !isMessage(msg, message) || message == "" && msg != "" {
			h.t.Errorf("exit code %d, want %d and %q:\n%s", got, code, message, msg)
		}
	case <-time.After(3 * time.Hour):
		h.t.Error("dlm does not exit")
	}
	h.expectLog(log...)
}

func (h *virtualHost) expectLog(log ...logEntry) {
	h.t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	if !slices.Equal(h.log, log) {
		h.t.Errorf("log:\n got %v\nwant %v", h.log, log)
	}
}

func (h *virtualHost) elapsed() time.Duration { return time.Since(h.began) }

// sleepUntil returns at a time after the start of the test, when dlm is idle.
func (h *virtualHost) sleepUntil(at time.Duration) {
	time.Sleep(at - h.elapsed())
	synctest.Wait()
}

func (h *virtualHost) record(what string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.log = append(h.log, logEntry{what, h.elapsed()})
}

// signal sends a signal to dlm.
func (h *virtualHost) signal(sig syscall.Signal) {
	h.t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.receivers[sig] == nil {
		h.t.Fatalf("dlm does not catch %q", sig)
	}
	h.receivers[sig] <- sig
}

// fail makes the store return err to dlm. A nil err repairs it.
func (h *virtualHost) fail(err error) { h.setFault(func(context.Context) error { return err }) }

func (h *virtualHost) setFault(fault func(context.Context) error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.fault = fault
}

func (h *virtualHost) applyFault(ctx context.Context) error {
	h.mu.Lock()
	fault := h.fault
	h.mu.Unlock()
	if fault == nil {
		return nil
	}
	return fault(ctx)
}

// nextRenewal returns the time of the next renewal, which has a random part, a moment
// after it.
func (h *virtualHost) nextRenewal() time.Duration {
	for previous := h.renewedAt(); h.renewedAt() == previous; {
		h.sleepUntil(h.elapsed() + 10*time.Millisecond)
	}
	return h.renewedAt()
}

func (h *virtualHost) renewedAt() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lastRenewal
}

func (h *virtualHost) open(context.Context) (driver.Backend, error) {
	if h.openHang > 0 {
		time.Sleep(h.openHang)
		return nil, errStoreDown
	}
	b, err := memlock.New(h.store, nil)
	if h.isDaemon {
		return reportingBackend{&virtualBackend{b, h}}, err
	}
	return &virtualBackend{b, h}, err
}

// virtualBackend applies the host's fault, and logs each release of a granted lock but a standby's.
type virtualBackend struct {
	*memlock.Backend
	host *virtualHost
}

func (b *virtualBackend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	if err := b.host.applyFault(ctx); err != nil {
		return driver.Lease{}, err
	}
	lease, err := b.Backend.Acquire(ctx, req)
	b.shorten(&lease)
	return lease, err
}

// shorten ends a lease with the host's session, as ZooKeeper does.
func (b *virtualBackend) shorten(lease *driver.Lease) {
	if b.host.session > 0 {
		lease.Age = max(lease.TTL-b.host.session, 0) / 100 * 99
	}
}

func (b *virtualBackend) Extend(ctx context.Context, batch []driver.Renewal) {
	b.host.mu.Lock()
	b.host.lastRenewal = b.host.elapsed()
	b.host.renewals++
	b.host.mu.Unlock()
	if err := b.host.applyFault(ctx); err != nil {
		for i := range batch {
			batch[i].Err = err
		}
		return
	}
	b.Backend.Extend(ctx, batch)
	for i := range batch {
		b.shorten(&batch[i].Lease)
	}
}

func (b *virtualBackend) Release(ctx context.Context, lease driver.Lease) error {
	if lease.Token == 0 || b.host.faultyReleases { // 0 withdraws a request
		if err := b.host.applyFault(ctx); err != nil {
			return err
		}
	}
	err := b.Backend.Release(ctx, lease)
	if err == nil && lease.Token != 0 && !sharing.IsStandby(lease.Owner) {
		b.host.record("release")
	}
	return err
}

func (h *virtualHost) Now() stop.Instant               { return stop.Instant(time.Hour + h.elapsed()) }
func (*virtualHost) OpenTerminal() *supervise.Terminal { return nil }

func (h *virtualHost) Connections() []traffic.Conn {
	h.mu.Lock()
	defer h.mu.Unlock()
	return []traffic.Conn{{Received: h.received}}
}

func (h *virtualHost) Suspend() error {
	h.record("dlm suspends")
	return nil
}

func (h *virtualHost) Notify(c chan<- os.Signal, signals ...os.Signal) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, sig := range signals {
		h.receivers[sig] = c
	}
}

func (h *virtualHost) Start(spec supervise.Spec) (runner.Process, error) {
	if !spec.Schedule.AllowsStart(h.Now()) {
		return nil, supervise.ErrTooLate
	}
	c := &virtualCommand{
		host: h, notice: spec.Leftover, enforcer: stop.NewEnforcer(),
		events: make(chan supervise.Event, 8), input: make(chan func(), 8),
	}
	h.record("start")
	h.mu.Lock()
	defer h.mu.Unlock()
	h.command = c
	c.setSchedule(spec.Schedule)
	go c.supervise()
	return c, nil
}

// running returns the command, which must have started.
func (h *virtualHost) running() *virtualCommand {
	h.t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.command == nil {
		h.t.Fatal("the command has not started")
	}
	return h.command
}

// virtualCommand simulates a command and its supervisor.
type virtualCommand struct {
	host   *virtualHost
	notice time.Duration
	events chan supervise.Event
	input  chan func()

	// Only supervise, and the functions that it receives, use the rest.
	enforcer *stop.Enforcer
	fallback stop.Instant
	frozen   bool // the supervisor does nothing
	exited   bool
	gone     bool // no process is left
}

func (c *virtualCommand) supervise() {
	defer close(c.events)
	for !c.gone {
		now, action := c.host.Now(), stop.Action{Next: stop.Never}
		if !c.frozen {
			action = c.enforcer.Advance(now)
		}
		if action.Term {
			c.host.record("SIGTERM")
			kind := supervise.Terminating
			if c.exited {
				kind = supervise.Leftovers
			}
			c.events <- supervise.Event{Kind: kind}
		}
		switch {
		case action.Kill:
			c.host.record("SIGKILL")
			c.end(syscall.WaitStatus(syscall.SIGKILL), true)
		case now >= c.fallback:
			c.host.record("fallback")
			c.supervisorDies()
		default:
			select {
			case apply := <-c.input:
				apply()
			case <-time.After(min(action.Next, c.fallback).Sub(now)):
			case <-c.host.t.Context().Done():
				return
			}
		}
	}
}

func (c *virtualCommand) setSchedule(s stop.Schedule) {
	c.enforcer.Reschedule(s)
	c.fallback = s.Fallback
}

func (c *virtualCommand) end(status syscall.WaitStatus, gone bool) {
	if !c.exited {
		c.enforcer.Exited(c.host.Now(), c.notice)
		c.events <- supervise.Event{Kind: supervise.Exited, Status: status}
	}
	c.exited, c.gone = true, gone
}

func (c *virtualCommand) supervisorDies() {
	c.events <- supervise.Event{Kind: supervise.ShimDied}
	c.end(syscall.WaitStatus(syscall.SIGKILL), true)
}

func (c *virtualCommand) exit(code int) {
	c.input <- func() { c.end(syscall.WaitStatus(code<<8), true) }
}
func (c *virtualCommand) exitLeavingChild() { c.input <- func() { c.end(0, false) } }
func (c *virtualCommand) freezeSupervisor() { c.input <- func() { c.frozen = true } }
func (c *virtualCommand) killSupervisor()   { c.input <- c.supervisorDies }

func (c *virtualCommand) Events() <-chan supervise.Event { return c.events }
func (c *virtualCommand) Reschedule(s stop.Schedule)     { c.input <- func() { c.setSchedule(s) } }

func (c *virtualCommand) Signal(sig syscall.Signal)       { c.host.record("forward " + sig.String()) }
func (*virtualCommand) SignalOutsideGroup(syscall.Signal) {}
func (*virtualCommand) Group() int                        { return 0 }
func (*virtualCommand) Began() stop.Instant               { return 0 }
