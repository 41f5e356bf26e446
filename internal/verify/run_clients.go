package verify

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// exitTimeout is how long a terminated client may take before it is killed.
const exitTimeout = 4 * releaseTimeout

// member is one start of a client.
type member struct {
	instance
	name     string
	starts   int
	stopping atomic.Bool // the coordinator has asked it to exit
	exited   chan struct{}
}

func (r *Run) spawn(index, starts int) error {
	job := assignment{Header: r.header, Target: Target{Index: index, TTL: r.header.TTL}, Files: r.cfg.Files, Starts: starts, Origin: r.origin}
	if r.cfg.URL != nil {
		job.Target.URL = r.cfg.URL(index)
	}
	started, err := r.newInstance(job)
	if err != nil {
		return fmt.Errorf("start client %d: %w", index, err)
	}
	m := &member{instance: started, name: fmt.Sprintf("%d.%d", index, starts), starts: starts, exited: make(chan struct{})}
	r.members[index].Store(m)
	r.log.record(Event{At: r.now(), Type: eventSpawn, Client: m.name})
	go func() {
		defer close(m.exited)
		err := m.run(func(e Event) {
			e.Client = m.name
			r.log.record(e)
		})
		r.log.record(Event{At: r.now(), Type: eventExit, Client: m.name, Text: m.unexpectedExit(err)})
	}()
	return nil
}

func (r *Run) newInstance(job assignment) (instance, error) {
	switch {
	case r.cfg.Open != nil:
		return newGoroutine(r.cfg.Open, job, r.now), nil
	case r.cfg.Command != nil:
		return startProcess(r.cfg.Command(job.Target.Index), job)
	}
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return startProcess(exec.Command(program), job)
}

// unexpectedExit describes an exit, or returns "" if the coordinator asked for it.
func (m *member) unexpectedExit(err error) string {
	if err == nil && !m.stopping.Load() {
		return "exited before the run ended"
	}
	exit, ok := errors.AsType[*exec.ExitError](err)
	if err == nil || ok && !exit.Exited() && m.stopping.Load() {
		return ""
	}
	return err.Error()
}

// stop sends a signal and waits for the exit.
func (m *member) stop(sig os.Signal) error {
	m.stopping.Store(true)
	if err := m.signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	_ = m.signal(resumeSignal) // in case it is paused
	defer time.AfterFunc(exitTimeout, func() { _ = m.signal(os.Kill) }).Stop()
	<-m.exited
	return nil
}

// Kill sends SIGKILL to a client and waits for its exit.
func (r *Run) Kill(client int) error { return r.members[client].Load().stop(os.Kill) }

// Terminate sends SIGTERM to a client and waits while it releases its locks and exits.
func (r *Run) Terminate(client int) error { return r.members[client].Load().stop(syscall.SIGTERM) }

// Pause sends SIGSTOP to a client.
func (r *Run) Pause(client int) error { return r.signal(client, pauseSignal, eventPause) }

// Resume sends SIGCONT to a client.
func (r *Run) Resume(client int) error { return r.signal(client, resumeSignal, eventResume) }

func (r *Run) signal(client int, sig os.Signal, t EventType) error {
	m := r.members[client].Load()
	if err := m.signal(sig); err != nil {
		return err
	}
	r.log.record(Event{At: r.now(), Type: t, Client: m.name})
	return nil
}

// Restart starts a client that has exited. It does not wait for it to connect.
func (r *Run) Restart(client int) error {
	m := r.members[client].Load()
	select {
	case <-m.exited:
		return r.spawn(client, m.starts+1)
	default:
		return fmt.Errorf("client %s is still running", m.name)
	}
}

// Close terminates the clients that are still running.
func (r *Run) Close() {
	var stops sync.WaitGroup
	for i := range r.members {
		if m := r.members[i].Load(); m != nil {
			stops.Go(func() { _ = m.stop(syscall.SIGTERM) }) // every instance accepts it
		}
	}
	stops.Wait()
}
