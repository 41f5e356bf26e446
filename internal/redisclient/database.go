package redisclient

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"

	"github.com/redis/go-redis/v9"
)

// SelectWatch is a hook that notices when a client's connections leave its database.
// go-redis returns a connection to its pool in whatever database SELECT has left it.
type SelectWatch struct {
	selectHook
	// Late is set if the client had connections before the hook was added.
	Late bool

	strayed atomic.Bool
}

var selectWatches added[*SelectWatch]

// WatchSelects returns the client's watch, and adds one if it has none.
func WatchSelects(client *redis.Client) *SelectWatch {
	return addOnce(&selectWatches, client, func() *SelectWatch { return addSelectWatch(client) })
}

func addSelectWatch(client *redis.Client) *SelectWatch {
	w, own := &SelectWatch{}, strconv.Itoa(client.Options().DB)
	w.selectHook = func(db string) {
		if db != own {
			w.Stray()
		}
	}
	client.AddHook(w)
	w.Late = Connections(client) > 0
	return w
}

// Strayed reports whether a connection may be in another database. It is true before the
// command that causes this is sent, and then stays true.
func (w *SelectWatch) Strayed() bool { return w.strayed.Load() }

// Stray records that a connection may be in another database.
func (w *SelectWatch) Stray() { w.strayed.Store(true) }

// Connections counts the connections in both pools of a client.
func Connections(client *redis.Client) int {
	stats := client.PoolStats()
	n := stats.TotalConns
	if stats.PipelineStats != nil {
		n += stats.PipelineStats.TotalConns
	}
	return int(n)
}

// HomeDatabase returns the database of a client's new connections. OnConnect can select
// one too, so it is called once more, on a connection that is then closed.
func HomeDatabase(ctx context.Context, client *redis.Client) (string, error) {
	o := client.Options()
	home := strconv.Itoa(o.DB)
	if o.OnConnect == nil {
		return home, nil
	}
	conn := client.EphemeralConn()
	defer conn.Close()
	conn.AddHook(selectHook(func(db string) { home = db }))
	err := o.OnConnect(ctx, conn)
	return home, err
}

// selectHook is called with the new database, before a command that changes it is sent.
type selectHook func(db string)

func (h selectHook) observe(cmd redis.Cmder) {
	switch args := cmd.Args(); cmd.Name() {
	case "select":
		h(fmt.Sprint(args[len(args)-1]))
	case "reset":
		h("0")
	}
}

// DialHook implements [redis.Hook].
func (selectHook) DialHook(next redis.DialHook) redis.DialHook { return next }

// ProcessHook implements [redis.Hook].
func (h selectHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		h.observe(cmd)
		return next(ctx, cmd)
	}
}

// ProcessPipelineHook implements [redis.Hook].
func (h selectHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		for _, cmd := range cmds {
			h.observe(cmd)
		}
		return next(ctx, cmds)
	}
}
