package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
)

// testMigratingSlot uses a lock while its slot migrates.
func testMigratingSlot(t *testing.T, c *clusterTest, req driver.Request) {
	clusterClient := cluster(c.Cluster)(nil)
	defer clusterClient.Close()
	b := backend(t, clusterClient, c.opts)
	lease := mustAcquire(t, b, req)
	slot := c.slotOf(req.Key)
	from := c.PrimaryOf(slot)
	to := c.Nodes[(slices.Index(c.Nodes, from)+1)%len(c.Nodes)]
	// The missing lock makes the server refuse the batch as a whole.
	batch := []driver.Renewal{{Lease: lease}, {Lease: driver.Lease{Key: sameSlot(c, req.Key), Owner: "b", Token: 1, TTL: time.Minute}}}
	renews := func(when string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		if b.Extend(ctx, batch); batch[0].Err != nil || !errors.Is(batch[1].Err, driver.ErrLost) {
			t.Errorf("renewals %s the keys moved: %v and %v", when, batch[0].Err, batch[1].Err)
		}
	}
	to.MustDo("CLUSTER", "SETSLOT", fmt.Sprint(slot), "IMPORTING", fmt.Sprint(from.MustDo("CLUSTER", "MYID")))
	from.MustDo("CLUSTER", "SETSLOT", fmt.Sprint(slot), "MIGRATING", fmt.Sprint(to.MustDo("CLUSTER", "MYID")))
	renews("before")
	finish := c.BeginMigration(slot, to)
	renews("after")

	errs := make(chan error, 3)
	go func() { errs <- b.Release(t.Context(), lease) }()
	go func() { _, err := b.Inspect(t.Context(), req.Key); errs <- err }()
	go func() { _, err := b.List(t.Context(), req.Key, "", 0); errs <- err }()
	eventually(t, "a call that times out names the migration", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		_, err := b.Inspect(ctx, req.Key)
		return errors.Is(err, context.DeadlineExceeded) && strings.Contains(err.Error(), "slot is migrating")
	})
	finish()
	for range cap(errs) {
		must(t, <-errs)
	}
	mustAcquire(t, b, request(req.Key, "next", time.Minute))
}

// sameSlot returns another key in the slot of key.
func sameSlot(c *clusterTest, key string) string {
	for i, slot := 0, c.Slot(key); ; i++ {
		if other := strconv.Itoa(i); c.Slot(other) == slot {
			return other
		}
	}
}

// strictKeys is a client hook that makes scripts fail on a key that they did not declare.
type strictKeys struct{}

const strictPrelude = `
local declared, real = {}, redis
for _, key in ipairs(KEYS) do declared[key] = true end
local function strict(f)
  return function(...)
    local command, key = ...
    if key and command ~= 'PUBLISH' and command ~= 'INFO' and not declared[key] then error('undeclared key ' .. key) end
    return f(...)
  end
end
local redis = {call = strict(real.call), pcall = strict(real.pcall)}
`

func (strictKeys) DialHook(next redis.DialHook) redis.DialHook { return next }

func (strictKeys) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (strictKeys) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		// The server never sees the original script, so every call falls back to EVAL.
		for _, cmd := range cmds {
			if cmd.Name() == "eval" {
				cmd.Args()[1] = fmt.Sprint(strictPrelude, cmd.Args()[1])
			}
		}
		return next(ctx, cmds)
	}
}

func TestScriptsDeclareKeys(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.client(redis.Options{})
	c.AddHook(strictKeys{})
	makeEveryCall(t, c, nil)
	w, b := watchMerges(c), backend(t, c, redislock.Options{})
	r.until("both plain scripts have run", func() bool {
		mergePairs(t, b)
		commands := r.s.Commands()
		return w.merged.Load() > 0 && commands["exists"] > 0 && commands["del"] > 0
	})
}
