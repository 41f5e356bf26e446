package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/go-dlm/dlm"
	_ "github.com/go-dlm/dlm/backends/kubelock/kubeurl"
	_ "github.com/go-dlm/dlm/backends/redislock"
	_ "github.com/go-dlm/dlm/backends/sqlitelock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/observe/oteldlm"
)

func init() { useDLM = takeTurn }

// takeTurn uses SQLite, which needs no server.
func takeTurn() error {
	ctx := context.Background()
	m, err := dlmurl.Open(ctx, os.Getenv("LOCK_STORE"), &dlm.LockConfig{Observer: oteldlm.New(nil)})
	if err != nil {
		return err
	}
	defer m.Close(ctx)
	return dlm.WithDistributedLock(ctx, m, "turn", time.Minute, func(ctx context.Context) error {
		token := dlm.LockFromContext(ctx).Token
		fmt.Println("start", token)
		time.Sleep(100 * time.Millisecond)
		fmt.Println("done", token)
		return nil
	})
}
