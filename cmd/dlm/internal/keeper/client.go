package keeper

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// ErrEnded says that the keeper ran on this host, and has died or could not release its lock.
	ErrEnded = EndedError("the background process that renewed it has ended")
	// ErrSilent says that the keeper has not reported a renewal in time.
	ErrSilent = EndedError("the background process that renews it does not respond")
)

// ErrUnreachable says that the keeper has released its lock, runs on another host or
// belongs to another user.
var ErrUnreachable = errors.New("the background process that renewed it has ended, or belongs to another host, container or user")

// Client is a connection to a keeper.
type Client struct {
	conn    net.Conn
	began   time.Time // before the keeper accepted the connection
	replies chan report
	renewed chan struct{}
	stop    chan string
	done    chan struct{}

	mu       sync.Mutex // guards the rest
	deadline time.Time
	err      error
}

// Dial connects to a keeper, which must then respond within the timeout. The error is
// [ErrEnded] or [ErrUnreachable].
func Dial(ctx context.Context, socket string, timeout time.Duration) (*Client, error) {
	began := time.Now()
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return nil, ErrEnded
	}
	if err != nil {
		return nil, ErrUnreachable
	}
	return newClient(conn, began, timeout), nil
}

func newClient(conn net.Conn, began time.Time, timeout time.Duration) *Client {
	c := &Client{
		conn: conn, began: began,
		replies: make(chan report, 1), renewed: make(chan struct{}, 1), stop: make(chan string, 1), done: make(chan struct{}),
	}
	_ = conn.SetReadDeadline(began.Add(timeout)) // fails only if the connection is closed
	go c.read()
	return c
}

// Close detaches the client.
func (c *Client) Close() { _ = c.conn.Close() }

// read applies reports until the lock or the connection ends.
func (c *Client) read() {
	var err error
	for decoder := json.NewDecoder(c.conn); err == nil; {
		var r report
		switch readErr := decoder.Decode(&r); {
		case errors.Is(readErr, os.ErrDeadlineExceeded):
			err = ErrSilent
		case readErr != nil:
			err = ErrEnded
		default:
			err = c.apply(r)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.err = err
	close(c.done)
}

// apply returns an error if the report ends the lock.
func (c *Client) apply(r report) error {
	if err := r.err(); err != nil {
		return err
	}
	if r.Deadline > 0 {
		c.mu.Lock()
		c.deadline = c.began.Add(r.Deadline)
		c.mu.Unlock()
		_ = c.conn.SetReadDeadline(c.Deadline()) // fails only if the connection is closed
		task.Signal(c.renewed)
	}
	if r.Stop != "" {
		offer(c.stop, r.Stop)
	}
	if r.Reply {
		offer(c.replies, r)
	}
	return nil
}

// offer sends a value unless the channel is full.
func offer[T any](c chan<- T, value T) {
	select {
	case c <- value:
	default:
	}
}

func (c *Client) call(ctx context.Context, req request) (report, error) {
	_ = json.NewEncoder(c.conn).Encode(req) // read reports a broken connection
	select {
	case r := <-c.replies:
		return r, nil
	case <-ctx.Done():
		return report{}, ctx.Err()
	case <-c.done:
	}
	select {
	case r := <-c.replies: // it came just before the keeper exited
		return r, nil
	default:
		return report{}, c.Err()
	}
}

// Renew returns nil when the store has confirmed the lock. During an outage it waits until
// that succeeds or the lock is lost.
func (c *Client) Renew(ctx context.Context) error {
	_, err := c.call(ctx, requestRenew)
	return err
}

// Attach is like [Client.Renew]. Until [Client.Close], the client then follows the lock's
// deadline, and the keeper asks it to stop before it releases the lock.
func (c *Client) Attach(ctx context.Context) error {
	_, err := c.call(ctx, requestAttach)
	return err
}

// Release makes the keeper stop the attached commands, release the lock and exit.
func (c *Client) Release(ctx context.Context) error {
	r, err := c.call(ctx, requestRelease)
	if r.Unreleased != "" {
		return fmt.Errorf("the store did not confirm the release: %s", r.Unreleased)
	}
	return err
}

// Renewed receives when the deadline may have changed.
func (c *Client) Renewed() <-chan struct{} { return c.renewed }

// Stop receives a reason when the keeper wants to release the lock.
func (c *Client) Stop() <-chan string { return c.stop }

// Done is closed when the client can no longer rely on the lock.
func (c *Client) Done() <-chan struct{} { return c.done }

// Err returns why Done is closed, or nil.
func (c *Client) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Deadline returns the last deadline that the keeper has reported.
func (c *Client) Deadline() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.deadline
}
