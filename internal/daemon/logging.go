package daemon

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
)

// loggers returns the server's log and the audit log, which ignores log-level.
func (c *Config) loggers(w io.Writer) (logger, audit *slog.Logger, err error) {
	newLogger := func(level slog.Level) *slog.Logger {
		if c.logFormat == "json" {
			return slog.New(slog.NewJSONHandler(w, &slog.HandlerOptions{Level: level}))
		}
		return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: level}))
	}
	logger = newLogger(c.level)
	if c.auditLog == "" {
		return logger, newLogger(slog.LevelInfo), nil
	}
	file := auditFile{c.auditLog, logger}
	if err := file.append(nil); err != nil {
		return nil, nil, fmt.Errorf("audit-log: %w", err)
	}
	return logger, slog.New(slog.NewJSONHandler(file, nil)), nil
}

// auditFile opens its file for each record, so rotation needs no signal. A record
// that cannot be written goes to the fallback.
type auditFile struct {
	path     string
	fallback *slog.Logger
}

func (a auditFile) Write(record []byte) (int, error) {
	if err := a.append(record); err != nil {
		a.fallback.Error("cannot write the audit log", "error", err, "record", string(record))
		return 0, err
	}
	return len(record), nil
}

func (a auditFile) append(record []byte) error {
	f, err := os.OpenFile(a.path, os.O_WRONLY|os.O_APPEND|os.O_CREATE|os.O_SYNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(record)
	return errors.Join(err, f.Close())
}
