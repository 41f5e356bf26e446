package redisclient_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/internal/redisclient"
)

// notingHook notes its name for each pipeline. The last one sends nothing.
type notingHook struct {
	name  string
	notes *[]string
	last  bool
}

func (notingHook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (notingHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (h notingHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		*h.notes = append(*h.notes, h.name)
		if h.last {
			return nil
		}
		return next(ctx, cmds)
	}
}

func TestWithTimeoutKeepsHooks(t *testing.T) {
	var notes []string
	node := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"})
	defer node.Close()
	cluster := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{"127.0.0.1:1"}})
	defer cluster.Close()
	cluster.AddHook(notingHook{"cluster", &notes, false})
	node.AddHook(notingHook{"node", &notes, true})
	clone := redisclient.WithTimeout(node, cluster, time.Hour)
	if clone == nil || clone.Options().ReadTimeout != time.Hour {
		t.Fatalf("the clone is %v", clone)
	}
	pipe := clone.Pipeline()
	pipe.Ping(t.Context())
	if _, err := pipe.Exec(t.Context()); err != nil || !slices.Equal(notes, []string{"cluster", "node"}) {
		t.Errorf("%v, after the hooks %q", err, notes)
	}
}
