package redislock

import (
	"errors"
	"fmt"
	"reflect"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/internal/redisclient"
)

func checkClient(client redis.UniversalClient) error {
	if client == nil || reflect.ValueOf(client).Kind() == reflect.Pointer && reflect.ValueOf(client).IsNil() {
		return invalidf("client is nil")
	}
	if _, ok := redisclient.Underlying(client).(*redis.Ring); ok {
		return fmt.Errorf("redislock: a *redis.Ring moves keys when a shard fails and would grant a lock twice; "+
			"use a single-server, Sentinel or cluster client: %w", errors.ErrUnsupported)
	}
	return nil
}

// asSingle returns the single-server or Sentinel client that client is or wraps.
func asSingle(client redis.UniversalClient) (*redis.Client, bool) {
	single, ok := redisclient.Underlying(client).(*redis.Client)
	return single, ok
}

// asCluster returns the cluster client that client is or wraps.
func asCluster(client redis.UniversalClient) (*redis.ClusterClient, bool) {
	cluster, ok := redisclient.Underlying(client).(*redis.ClusterClient)
	return cluster, ok
}

// serverName names the client's server in errors.
func serverName(client redis.UniversalClient) string {
	if single, ok := asSingle(client); ok && !isFailover(single) {
		return single.Options().Addr
	}
	return "primary"
}

// sharesMainPool reports whether the client's pipeline pool is disabled, so that
// renewals compete with every command of the application.
func sharesMainPool(client redis.UniversalClient) bool {
	if cluster, ok := asCluster(client); ok {
		return cluster.Options().PipelinePoolSize < 0
	}
	single, ok := asSingle(client)
	return ok && single.Options().PipelinePoolSize < 0
}

const fixPool = "raise PipelinePoolSize in the client's options, or give the locks a client of their own"

// explainRenewal adds advice to the error of a renewal that may have failed for lack
// of a connection.
func explainRenewal(client redis.UniversalClient, err error) error {
	starved := errors.Is(err, redis.ErrPoolTimeout) || errors.Is(err, redis.ErrPoolExhausted)
	if errors.Is(err, errNoReply) {
		single, ok := asSingle(client)
		starved = sharesMainPool(client) || ok && mainPoolBusy(single)
	}
	if !starved {
		return err
	}
	return fmt.Errorf("%w (the application may be using all connections: %s)", err, fixPool)
}

func mainPoolBusy(client *redis.Client) bool {
	stats := client.PoolStats()
	return stats.IdleConns == 0 && int(stats.TotalConns) >= client.Options().PoolSize
}
