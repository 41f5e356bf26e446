package redislock

import (
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
)

// Tokens rest on the high-water marks, so a free record is not needed. A few are kept all
// the same: a key in frequent use is then not deleted and created each time, and releases
// that do not read the marks still find its last token.
const (
	keptKeys    = 256 // per manager and keptKeysAge
	keptKeysAge = time.Minute

	// The values of the scripts' retention argument without KeepTokens; see lua/record.lua.
	retainBriefly = -int64(30 * time.Second / time.Millisecond)
	retainNot     = server.RetainNot
)

// retention decides how long records outlive their grants. It is safe for concurrent use.
type retention struct {
	// standard is the argument for calls that do not use up the allowance of kept keys.
	standard int64

	mu    sync.Mutex
	kept  map[string]bool
	since time.Time
}

func newRetention(o *Options) *retention {
	if o.KeepTokens > 0 {
		return &retention{standard: server.Retention(o.KeepTokens, o.LivenessWindow)}
	}
	return &retention{standard: retainBriefly, kept: make(map[string]bool)}
}

// of returns the argument for acquiring or releasing a key.
func (r *retention) of(key string) int64 {
	if r.kept == nil {
		return r.standard
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.since) >= keptKeysAge {
		clear(r.kept)
		r.since = time.Now()
	}
	if !r.kept[key] && len(r.kept) == keptKeys {
		return retainNot
	}
	r.kept[key] = true
	return r.standard
}
