package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/internal/redisclient"
)

// If the application sends SELECT on the client that it shares, a script can run in another
// database, where every lock is free. From then on, each pipeline begins with a SELECT of
// the right database. Until then, that command is saved.

// errStrayed is an unknown outcome. A grant in the other database expires unused.
var errStrayed = errors.New("the application sent SELECT on the shared client during the request")

// database is the state of a [Conn] with a single-server or Sentinel client. A cluster has
// only one database.
type database struct {
	watch *redisclient.SelectWatch
	home  atomic.Pointer[string] // nil until findDatabase has succeeded
}

// findDatabase finds the database of the locks. It also deals with the connections on which
// the watch may have missed a SELECT.
func (c *Conn) findDatabase(ctx context.Context, info Info) error {
	db := &c.database
	if db.watch == nil || db.home.Load() != nil {
		return nil
	}
	home, err := await(ctx, func() (string, error) { return redisclient.HomeDatabase(ctx, c.Single) })
	if err != nil {
		return Classify(err)
	}
	neverSelected := info["total_commands_processed"] != "" && info["cmdstat_select"] == ""
	if db.watch.Late && !neverSelected && !db.watch.Strayed() {
		c.closeIdle(ctx)
		if redisclient.Connections(c.Single) > 0 {
			db.watch.Stray()
		}
	}
	db.home.Store(&home)
	return nil
}

// pin begins a pipeline with SELECT if that is needed. After the pipeline has run, verify
// returns an error if its commands may have run in another database.
func (db *database) pin(ctx context.Context, pipe redis.Pipeliner) (verify func() error) {
	home := db.home.Load()
	if home == nil {
		return func() error { return nil } // only the setup test runs this early
	}
	if !db.watch.Strayed() {
		return db.checkNotStrayed
	}
	selected := redis.NewCmd(ctx, "select", *home)
	_ = pipe.Process(ctx, redisclient.Once(selected, nil)) // only queues the command
	return func() error {
		// If SELECT is forbidden, the application's has failed too.
		if text, refused := ErrorText(selected.Err()); refused && !isForbidden(selected.Err()) {
			return fmt.Errorf("selecting database %s: %s", *home, text)
		}
		return nil
	}
}

// sender is a client or a pipeline.
type sender interface {
	redis.Cmdable
	Process(context.Context, redis.Cmder) error
}

// send runs one command in the database of the locks. build must pass it to its argument.
func (db *database) send(ctx context.Context, client sender, build func(sender) *redis.Cmd) (any, error) {
	if db.home.Load() == nil {
		return build(client).Result()
	}
	if !db.watch.Strayed() {
		value, err := build(client).Result()
		return value, cmp.Or(db.checkNotStrayed(), err)
	}
	pipe := client.Pipeline()
	verify, cmd := db.pin(ctx, pipe), build(pipe)
	failure := execute(ctx, pipe)
	if cmd.Val() == nil {
		return nil, cmp.Or(verify(), cmd.Err(), failure)
	}
	return cmd.Val(), verify()
}

func (db *database) checkNotStrayed() error {
	if db.watch.Strayed() {
		return errStrayed
	}
	return nil
}
