package display

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/go-dlm/dlm/cmd/dlm/internal/supervise"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
)

const clearLine = "\r\x1b[K"

// Console is standard error.
type Console struct {
	// Format returns a message as one line, without the newline.
	Format func(format string, args ...any) string
	// Write writes text as it is. It may block.
	Write func(text string)
	// Redraw allows a status line if the process's standard error is a terminal.
	Redraw bool
}

// Messenger writes to standard error from its own goroutine, so that a slow
// reader delays neither renewals nor the command. It drops what does not fit
// into its queue.
type Messenger struct {
	console Console
	quiet   bool
	queue   chan func()
	done    chan struct{}

	mu     sync.Mutex
	status bool // a status line is on the terminal
}

// NewMessenger returns a Messenger, which the caller must close. If quiet is set, it
// writes no notices and no status.
func NewMessenger(console Console, quiet bool) *Messenger {
	m := &Messenger{console: console, quiet: quiet, queue: make(chan func(), 32), done: make(chan struct{})}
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

func (m *Messenger) enqueue(write func()) {
	select {
	case m.queue <- write:
	default:
	}
}

// write replaces the status line, if there is one, with text.
func (m *Messenger) write(text string, isStatus bool) (replaced bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if replaced, m.status = m.status, isStatus; replaced {
		text = clearLine + text
	}
	if text != "" {
		m.enqueue(func() { m.console.Write(text) })
	}
	return replaced
}

// Say writes a message, even with --quiet.
func (m *Messenger) Say(format string, args ...any) {
	m.write(m.console.Format(format, args...)+"\n", false)
}

// Notice is Say for what --quiet hides.
func (m *Messenger) Notice(format string, args ...any) {
	if !m.quiet {
		m.Say(format, args...)
	}
}

// Columns returns the width of standard error if it is a terminal on which this
// process may redraw a line, and otherwise 0.
func (m *Messenger) Columns() int {
	if !m.console.Redraw || !supervise.IsForeground(unix.Stderr) {
		return 0
	}
	if size, err := unix.IoctlGetWinsize(unix.Stderr, unix.TIOCGWINSZ); err == nil && size.Col > 0 {
		return int(size.Col)
	}
	return 80
}

// ShowStatus redraws the status line on a terminal, and elsewhere adds a line.
func (m *Messenger) ShowStatus(text string) {
	columns := m.Columns()
	if columns == 0 || m.quiet {
		m.Notice("%s", text)
		return
	}
	line := []rune(m.console.Format("%s", text))
	m.write(string(line[:min(len(line), columns-1)]), true) // a wrapped line cannot be redrawn
}

// ClearStatus removes the status line before anything else writes to the terminal.
func (m *Messenger) ClearStatus() {
	if m.write("", false) {
		m.Flush()
	}
}

// Flush waits until the queued messages are written, for at most [timeouts.Flush].
func (m *Messenger) Flush() {
	flushed := make(chan struct{})
	m.enqueue(func() { close(flushed) })
	select {
	case <-flushed:
	case <-time.After(timeouts.Flush):
	}
}

// Close flushes the queue and stops the goroutine.
func (m *Messenger) Close() {
	m.Flush()
	close(m.done)
}
