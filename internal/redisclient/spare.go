package redisclient

import (
	"cmp"
	"context"
	"time"

	"github.com/redis/go-redis/v9"
)

// Exhausted reports whether a pipeline would have to wait for one of the client's connections.
// A pipeline takes one of the main pool if its own pool has none.
func Exhausted(client *redis.Client) bool {
	o, main := client.Options(), client.PoolStats()
	size := min(o.PoolSize, cmp.Or(o.MaxActiveConns, o.PoolSize))
	if main.IdleConns > 0 || int(main.TotalConns) < size {
		return false
	}
	own := main.PipelineStats
	return own == nil || own.IdleConns == 0 && int(own.TotalConns) >= cmp.Or(o.PipelinePoolSize, redis.DefaultPipelinePoolSize)
}

// openSpare returns a client with one new connection, which has the dialer, credentials and
// database of o. It returns nil if the server does not accept that. The caller closes it after
// one pipeline, because nothing would move it to a new primary.
func openSpare(ctx context.Context, o *redis.Options, timeout time.Duration) *redis.Client {
	spare := redis.NewClient(&redis.Options{
		Network: o.Network, Addr: o.Addr, Dialer: o.Dialer, DialTimeout: o.DialTimeout, OnConnect: o.OnConnect,
		Username: o.Username, Password: o.Password, DB: o.DB, ClientName: o.ClientName,
		CredentialsProvider:          o.CredentialsProvider,
		CredentialsProviderContext:   o.CredentialsProviderContext,
		StreamingCredentialsProvider: o.StreamingCredentialsProvider,

		ReadTimeout: timeout, PoolSize: 1, PipelinePoolSize: -1, MaxRetries: -1, DialerRetries: 1,
		Protocol: 2, DisableIdentity: true, // the login with the fewest round trips
	})
	if spare.Ping(ctx).Err() != nil {
		spare.Close()
		return nil
	}
	return spare
}
