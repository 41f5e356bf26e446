package main

import (
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/go-dlm/dlm/cmd/dlm/internal/supervise"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
)

const clearLine = "\r\x1b[K"

// messenger writes to standard error from its own goroutine, so that a slow
// reader delays neither renewals nor the command. It drops what does not fit
// into its queue.
type messenger struct {
	app   *app
	quiet bool
	queue chan func()
	done  chan struct{}

	mu     sync.Mutex
	status bool // a status line is on the terminal
}

func newMessenger(a *app, quiet bool) *messenger {
	m := &messenger{app: a, quiet: quiet, queue: make(chan func(), 32), done: make(chan struct{})}
	go func() {
		for {
			select {
			case write := <-m.queue:
				write()
			case <-m.done:
				return
			}
		}
	}()
	return m
}

func (m *messenger) enqueue(write func()) {
	select {
	case m.queue <- write:
	default:
	}
}

// write replaces the status line, if there is one, with text.
func (m *messenger) write(text string, isStatus bool) (replaced bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if replaced, m.status = m.status, isStatus; replaced {
		text = clearLine + text
	}
	if text != "" {
		m.enqueue(func() { m.app.writeErr(text) })
	}
	return replaced
}

func (m *messenger) say(format string, args ...any) {
	m.write(m.app.message(format, args...)+"\n", false)
}

// notice is say for what --quiet hides.
func (m *messenger) notice(format string, args ...any) {
	if !m.quiet {
		m.say(format, args...)
	}
}

// columns returns the width of standard error if it is a terminal on which this
// process may redraw a line, and otherwise 0.
func (m *messenger) columns() int {
	term, _ := m.app.LookupEnv("TERM")
	if m.app.Err != os.Stderr || term == "dumb" || !supervise.IsForeground(unix.Stderr) {
		return 0
	}
	if size, err := unix.IoctlGetWinsize(unix.Stderr, unix.TIOCGWINSZ); err == nil && size.Col > 0 {
		return int(size.Col)
	}
	return 80
}

// showStatus redraws the status line on a terminal, and elsewhere adds a line.
func (m *messenger) showStatus(text string) {
	columns := m.columns()
	if columns == 0 || m.quiet {
		m.notice("%s", text)
		return
	}
	line := []rune(m.app.message("%s", text))
	m.write(string(line[:min(len(line), columns-1)]), true) // a wrapped line cannot be redrawn
}

// clearStatus removes the status line before anything else writes to the terminal.
func (m *messenger) clearStatus() {
	if m.write("", false) {
		m.flush()
	}
}

func (m *messenger) flush() {
	flushed := make(chan struct{})
	m.enqueue(func() { close(flushed) })
	select {
	case <-flushed:
	case <-time.After(timeouts.Flush):
	}
}

func (m *messenger) close() {
	m.flush()
	close(m.done)
}
