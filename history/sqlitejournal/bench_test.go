package sqlitejournal_test

import (
	"crypto/rand"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/go-dlm/dlm/history"
)

// BenchmarkWrite writes a quarter of a second's holds at the default rate, on a thousand keys.
func BenchmarkWrite(b *testing.B) {
	loc, err := history.Parse(filepath.Join(b.TempDir(), "history.db"), nil)
	check(b, err)
	j, err := loc.Open(b.Context(), history.ReadWrite)
	check(b, err)
	defer j.Close()
	holds := make([]history.Hold, history.DefaultRate/4)
	var token int64
	for b.Loop() {
		now := time.Now()
		for i := range holds {
			token++
			holds[i] = history.Hold{
				Key: fmt.Sprint("key-", token*37%1000), Token: token, Owner: "web/" + rand.Text(), Start: now, End: now, Outcome: history.Released,
			}
		}
		check(b, j.Write(b.Context(), &history.Batch{Holds: holds, Heartbeat: now}))
	}
	b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(token), "µs/hold")
}
