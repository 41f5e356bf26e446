package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

// recovery is W7: a process takes a lock with a TTL of ten seconds and gets
// SIGKILL one second later. The figure is the time from the signal until a
// caller that was already waiting has the lock.
func (f *run) recovery(ctx context.Context) error {
	// Without a deadline, bsm/redislock waits for only one TTL.
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	key := prefix(w7)
	self, err := os.Executable()
	if err != nil {
		return err
	}
	holder := servers.ChildCommand(ctx, self, append(childArgs(f.store, f.row, w7, f.scale, f.servers), "-hold", key)...)
	holder.Stderr = os.Stderr
	out, err := holder.StdoutPipe()
	if err == nil {
		err = holder.Start()
	}
	if err != nil {
		return err
	}
	defer func() { _, _ = holder.Process.Kill(), holder.Wait() }()
	if !bufio.NewScanner(out).Scan() {
		return errors.New("the holder ended without the lock")
	}

	var killed atomic.Pointer[time.Time]
	defer time.AfterFunc(f.ttl/10, func() {
		killed.Store(new(time.Now()))
		_ = holder.Process.Kill() // fails only if it is dead
	}).Stop()
	if _, err := f.locker.Lock(ctx, 0, key, f.ttl); err != nil {
		return err
	}
	at := killed.Load()
	if at == nil {
		return errors.New("the lock was granted while its holder was alive")
	}
	f.figures["recovery"] = time.Since(*at).Seconds()
	return nil
}

// holdUntilKilled is the holder of W7. It prints a line when it has the lock.
func (f *run) holdUntilKilled(ctx context.Context, key string, stdout io.Writer) error {
	l, err := f.open(ctx, 1)
	if err != nil {
		return err
	}
	h, err := l.Lock(ctx, 0, key, f.ttl)
	if err != nil {
		return err
	}
	fmt.Fprintln(stdout, "held")
	<-ctx.Done()
	return h.Unlock(context.WithoutCancel(ctx))
}
