package raftlock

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

// libraryLogger passes the log of the Raft libraries to slog, one level lower:
// their errors are routine, and the node reports the fatal ones itself.
type libraryLogger struct {
	hclog.Logger // discards
	out          *slog.Logger

	mu     sync.Mutex
	warned map[string]time.Time
}

func newLibraryLogger(out *slog.Logger) *libraryLogger {
	return &libraryLogger{Logger: hclog.NewNullLogger(), out: out, warned: make(map[string]time.Time)}
}

func (l *libraryLogger) Info(msg string, args ...any) { l.write(slog.LevelDebug, msg, args) }

func (l *libraryLogger) Warn(msg string, args ...any) { l.write(slog.LevelDebug, msg, args) }

func (l *libraryLogger) Error(msg string, args ...any) {
	level := slog.LevelDebug
	l.mu.Lock()
	if time.Since(l.warned[msg]) >= repeatInterval {
		level, l.warned[msg] = slog.LevelWarn, time.Now()
	}
	l.mu.Unlock()
	l.write(level, msg, args)
}

func (l *libraryLogger) write(level slog.Level, msg string, args []any) {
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
