package dlmurl_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
)

// The program must also import each backend that its URLs may name:
//
//	import _ "github.com/go-dlm/dlm/backends/sqlitelock"
func ExampleOpen() {
	ctx := context.Background()
	m, err := dlmurl.Open(ctx, "sqlite:///var/lib/app/locks.db", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close(ctx)
	lock, err := m.AcquireLock(ctx, "report", 30*time.Second)
	if err != nil {
		log.Print(err)
		return
	}
	defer lock.Release(ctx)
	fmt.Println("holding", lock.Key)
	// Output: holding report
}

func ExampleRedact() {
	fmt.Println(dlmurl.Redact("redis://app:hunter2@host/0"))
	// Output: redis://app:xxxxx@host/0
}
