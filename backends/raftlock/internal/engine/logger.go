package engine

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// repeatInterval is the least time between two warnings with the same message.
// The Raft library reports an unreachable peer several times a second.
const repeatInterval = 10 * time.Second

// LibraryLogger passes the log of the Raft libraries to slog, one level lower:
// their errors are routine, and the node reports the fatal ones itself.
type LibraryLogger struct {
	hclog.Logger // discards what the methods below do not handle
	out          *slog.Logger

	mu     sync.Mutex
	warned map[string]time.Time // by message: when it was last logged as a warning
}

// NewLibraryLogger returns a logger that writes to out.
func NewLibraryLogger(out *slog.Logger) *LibraryLogger {
	return &LibraryLogger{Logger: hclog.NewNullLogger(), out: out, warned: make(map[string]time.Time)}
}

// Info logs at the debug level.
func (l *LibraryLogger) Info(msg string, args ...any) { l.write(slog.LevelDebug, msg, args) }

// Warn logs at the debug level.
func (l *LibraryLogger) Warn(msg string, args ...any) { l.write(slog.LevelDebug, msg, args) }

// Error logs a warning. Repetitions within repeatInterval go to the debug level.
func (l *LibraryLogger) Error(msg string, args ...any) {
	level := slog.LevelDebug
	l.mu.Lock()
	if time.Since(l.warned[msg]) >= repeatInterval {
		level = slog.LevelWarn
		l.warned[msg] = time.Now()
	}
	l.mu.Unlock()
	l.write(level, msg, args)
}

func (l *LibraryLogger) write(level slog.Level, msg string, args []any) {
	if !l.out.Enabled(context.Background(), level) {
		return
	}
	args = slices.Clone(args)
	for i, arg := range args {
		switch v := arg.(type) {
		case hclog.Format:
			args[i] = fmt.Sprintf(fmt.Sprint(v[0]), v[1:]...)
		case fmt.Stringer:
			args[i] = fmt.Sprint(v)
		}
	}
	l.out.Log(context.Background(), level, "raft: "+msg, args...)
}
