package remotelock

import (
	"cmp"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/apiconv"
)

const pauseWarningInterval = time.Minute

// pauseWarner logs that the cluster's grants are paused. A pause can last a day, and
// elections, standbys and shard groups retry through it without returning an error.
type pauseWarner struct {
	logger *slog.Logger // nil means slog.Default

	mu   sync.Mutex
	next time.Time // no warning is logged before this time
}

// observe logs the error of a request if it reports a pause, and a warning is due.
func (w *pauseWarner) observe(err error) {
	if errors.Is(err, apiconv.ErrGrantsPaused) && w.takeTurn() {
		cmp.Or(w.logger, slog.Default()).Warn("the cluster grants no locks", "error", err)
	}
}

// takeTurn reports whether a warning is due, and if so schedules the next.
func (w *pauseWarner) takeTurn() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	if now.Before(w.next) {
		return false
	}
	w.next = now.Add(pauseWarningInterval)
	return true
}
