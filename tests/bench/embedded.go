package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/sqlitelock"
	"github.com/go-dlm/dlm/memlock"
	"github.com/go-dlm/dlm/tests/servers"
)

// The store "embedded" has no server. Its address is the SQLite file's directory.
func init() {
	stores["embedded"] = &store{
		name: "embedded",
		unit: "network requests",
		rows: []row{
			{
				name: "dlm-sqlite", workloads: []workload{w1, w2, w3, w4, w5, w6, w7},
				settings: "one manager", open: openDLM(1, newSQLiteManager),
			},
			{
				name: "dlm-memory", workloads: []workload{w1, w2, w3, w4, w6},
				settings: "one manager", open: openDLM(1, newMemoryManager),
			},
		},
		start: func(tb servers.TB) map[string][]server {
			dir, err := os.MkdirTemp("", "dlm-bench-")
			if err != nil {
				tb.Fatalf("%v", err)
			}
			tb.Cleanup(func() { _ = os.RemoveAll(dir) })
			return map[string][]server{"": {{addr: dir}}}
		},
		flush: func(_ context.Context, list []server) error {
			return errors.Join(os.RemoveAll(list[0].addr), os.Mkdir(list[0].addr, 0o700))
		},
		version: func(context.Context, []server) (string, error) { return "SQLite and memory", nil },
		count: func(context.Context, []server) (counter, error) {
			return func(context.Context) (map[string]int64, error) { return nil, nil }, nil
		},
	}
}

func newSQLiteManager(_ context.Context, cfg openConfig) (*dlm.Manager, error) {
	return sqlitelock.NewLockManager(filepath.Join(cfg.addrs[0], "locks.db"), nil, nil)
}

func newMemoryManager(context.Context, openConfig) (*dlm.Manager, error) {
	return memlock.NewLockManager(memlock.NewStore(), nil, nil)
}
