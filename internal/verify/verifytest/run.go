// Package verifytest runs the workload of package verify in tests.
package verifytest

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/verify"
)

// Start starts a run that ends with the test. If the test fails, the history is saved.
func Start(tb testing.TB, cfg verify.Config) *verify.Run {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), time.Minute)
	defer cancel()
	run, err := verify.Start(ctx, cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if run.Close(); !tb.Failed() {
			return
		}
		if path, err := run.History().SaveTemp(); err != nil {
			tb.Errorf("saving the history: %v", err)
		} else {
			tb.Logf("to see the history: dlm verify --check %s --report report.html", path)
		}
	})
	return run
}

// Finish ends a run. It fails the test unless all checks pass and the store kept
// every lock until its deadline.
func Finish(tb testing.TB, run *verify.Run) {
	tb.Helper()
	result := verify.Check(run.Finish(tb.Context()))
	tb.Logf("\n%v", result)
	if result.Verdict != verify.Pass || result.LostEarly > 0 {
		tb.Errorf("verdict %s with %d locks lost before their deadline, want a pass with none", result.Verdict, result.LostEarly)
	}
}

// MixTTLs returns a client that picks a TTL from 1s to 4s for each acquisition.
func MixTTLs(backend driver.Backend) (verify.Client, error) {
	client, err := verify.NewClient(backend)
	return mixedTTLs{client}, err
}

type mixedTTLs struct{ verify.Client }

func (c mixedTTLs) Acquire(ctx context.Context, req verify.Request) (verify.Lock, error) {
	req.TTL = time.Second + rand.N(3*time.Second)
	return c.Client.Acquire(ctx, req)
}
