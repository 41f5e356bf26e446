package history_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/history"
	_ "github.com/go-dlm/dlm/history/sqlitejournal"
	"github.com/go-dlm/dlm/memlock"
)

func Example() {
	dir, err := os.MkdirTemp("", "history")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	ctx := context.Background()

	recorder, err := history.Open(filepath.Join(dir, "history.db"), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer recorder.Close(ctx)
	backend, err := memlock.New(memlock.NewStore(), nil)
	if err != nil {
		log.Fatal(err)
	}
	m, err := dlm.NewManager(backend, &dlm.LockConfig{Label: "billing", Observer: recorder})
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close(ctx)

	lock, err := m.TryLock(ctx, "invoices", time.Minute)
	if err != nil {
		log.Fatal(err)
	}
	if err := lock.Release(ctx); err != nil {
		log.Fatal(err)
	}
	if err := recorder.Flush(ctx); err != nil {
		log.Fatal(err)
	}

	page, err := recorder.History(ctx, history.Query{Key: "invoices"})
	if err != nil {
		log.Fatal(err)
	}
	for _, h := range page.Holds {
		fmt.Println(h.Key, h.Label, h.Outcome)
	}
	// Output: invoices billing released
}
