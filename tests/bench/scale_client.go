package main

import (
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"regexp"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/remotelock"
)

const (
	// scaleClientCommand is a process with some of the clients of scaleCommand.
	scaleClientCommand = "scale-client"
	scaleKeyPrefix     = "orders/"

	// A process has this many clients connect at a time.
	connectingClients = 4
	// It makes up to this many acquisitions at a time, and each client up to callsPerClient.
	callsPerProcess, callsPerClient = 512, 128
	maxAcquiringClients             = 32
	// marginSteps is the resolution of margins, in parts of the TTL.
	marginSteps = 1000
	// maxErrorTexts bounds the different errors in a reply.
	maxErrorTexts = 8
)

type scaleAction int

const (
	connectClients scaleAction = iota
	acquireLocks
	awaitRenewals // until each lock has been renewed once more, or lost
	reportEvents  // returns and resets the counters
)

type scaleRequest struct {
	Action               scaleAction
	Addrs                []string
	TTL, Timeout         time.Duration
	Clients              span // of this process
	AllClients, AllLocks int
}

// scaleReply counts what happened to the locks.
type scaleReply struct {
	Margins      [marginSteps + 1]int // renewals, by the part of the TTL that was left
	Failed, Lost int
	Errors       map[string]int
}

func (r *scaleReply) add(other scaleReply) {
	for i, n := range other.Margins {
		r.Margins[i] += n
	}
	r.Failed, r.Lost = r.Failed+other.Failed, r.Lost+other.Lost
	for text, n := range other.Errors {
		r.addError(text, n)
	}
}

func (r *scaleReply) addError(text string, n int) {
	if r.Errors == nil {
		r.Errors = make(map[string]int)
	}
	if r.Errors[text] == 0 && len(r.Errors) >= maxErrorTexts {
		text = "other errors"
	}
	r.Errors[text] += n
}

func (r *scaleReply) renewals() (total int) {
	for _, n := range r.Margins {
		total += n
	}
	return total
}

// margin returns the part of the TTL that was left at a quantile of the renewals,
// rounded down. It is NaN without renewals.
func (r *scaleReply) margin(quantile float64) float64 {
	below := int(quantile * float64(r.renewals()))
	for i, n := range r.Margins {
		if below -= n; below < 0 {
			return float64(i) / marginSteps
		}
	}
	return math.NaN()
}

// scaleClients are the managers of one process, and their observer.
type scaleClients struct {
	managers []*dlm.Manager
	ttl      time.Duration
	locks    span

	mu      sync.Mutex
	events  scaleReply
	lost    []bool
	awaited []bool
	pending int           // awaited locks
	renewed chan struct{} // closed when there are none left
}

// serveScaleClients answers requests until its input ends. It releases no locks.
func serveScaleClients(ctx context.Context, out io.Writer) error {
	// Real clients have machines of their own, so these leave the nodes what they can.
	runtime.GOMAXPROCS(max(1, runtime.NumCPU()/4))
	debug.SetGCPercent(300)
	c := new(scaleClients)
	return serveRequests(os.Stdin, out, func(req scaleRequest) (reply scaleReply, err error) {
		switch req.Action {
		case connectClients:
			err = c.connect(ctx, req)
		case acquireLocks:
			err = c.acquire(ctx, req)
		case awaitRenewals:
			err = c.awaitRenewals(ctx)
		case reportEvents:
			c.mu.Lock()
			defer c.mu.Unlock()
			reply, c.events = c.events, scaleReply{}
		}
		return reply, err
	})
}

// locksOf returns the numbers of the locks of this process's i-th client.
func (req *scaleRequest) locksOf(i int) span {
	return share(req.AllLocks, req.Clients.From+i, req.AllClients)
}

func (c *scaleClients) connect(ctx context.Context, req scaleRequest) error {
	c.managers, c.ttl = make([]*dlm.Manager, req.Clients.size()), req.TTL
	c.locks = span{req.locksOf(0).From, req.locksOf(len(c.managers) - 1).To}
	c.lost, c.awaited = make([]bool, c.locks.size()), make([]bool, c.locks.size())
	return each(len(c.managers), connectingClients, func(i int) (err error) {
		c.managers[i], err = remotelock.NewLockManager(ctx, req.Addrs, &dlm.LockConfig{Observer: c}, &remotelock.Options{Timeout: req.Timeout})
		return err
	})
}

func (c *scaleClients) acquire(ctx context.Context, req scaleRequest) error {
	together := callsPerProcess / min(req.AllLocks/req.AllClients, callsPerClient)
	return each(len(c.managers), min(together, maxAcquiringClients), func(i int) error {
		locks := req.locksOf(i)
		return each(locks.size(), callsPerClient, func(j int) error {
			_, err := c.managers[i].AcquireLock(ctx, fmt.Sprintf("%s%09d", scaleKeyPrefix, locks.From+j), req.TTL)
			return err
		})
	})
}

func (c *scaleClients) awaitRenewals(ctx context.Context) error {
	renewed := make(chan struct{})
	c.mu.Lock()
	for i, lost := range c.lost {
		if c.awaited[i] = !lost; !lost {
			c.pending++
		}
	}
	if c.renewed = renewed; c.pending == 0 {
		close(renewed)
	}
	c.mu.Unlock()
	select {
	case <-renewed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// longNumbers are the ports and keys that make equal errors differ.
var longNumbers = regexp.MustCompile(`\d{5,}`)

// Observe implements [dlm.Observer].
func (c *scaleClients) Observe(e dlm.Event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch e.Kind {
	case dlm.EventExtended:
		c.events.Margins[min(max(e.Margin*marginSteps/c.ttl, 0), marginSteps)]++
		c.settle(e.Key, false)
	case dlm.EventLost:
		c.events.Lost++
		c.settle(e.Key, true)
	case dlm.EventExtendFailed:
		if c.events.Failed++; c.events.Failed%errorSampling == 1 {
			c.events.addError(longNumbers.ReplaceAllString(e.Err.Error(), "N"), 1)
		}
	}
}

// errorSampling keeps the observer cheap while all renewals fail.
const errorSampling = 100

func (c *scaleClients) settle(key string, lost bool) {
	number, _ := strconv.Atoi(strings.TrimPrefix(key, scaleKeyPrefix)) // acquire has made the key
	i := number - c.locks.From
	if c.lost[i] = lost; c.awaited[i] {
		c.awaited[i] = false
		if c.pending--; c.pending == 0 {
			close(c.renewed)
		}
	}
}
