package servers

import "syscall"

// Alive reports whether the process exists, paused or not.
func (d *daemon) Alive() bool { return !d.current().exited() }

// BeginShutdown sends SIGTERM and does not wait. It fails if the process is dead.
func (d *daemon) BeginShutdown() error { return d.current().terminate() }

// BeginShutdown sends SIGTERM and does not wait. It fails if the process is dead.
func (r *Redis) BeginShutdown() error { return r.current().terminate() }

func (p *process) terminate() error {
	err := p.signal(syscall.SIGTERM)
	if err == nil {
		p.noted.Store(true)
	}
	return err
}
