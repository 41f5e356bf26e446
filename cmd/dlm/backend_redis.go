//go:build !no_redis

package main

import (
	"errors"

	"github.com/redis/go-redis/v9/logging"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
)

func init() {
	logging.Disable() // go-redis would write to stderr
	failure.RegisterStoreFault(func(err error) bool { return errors.As(err, new(*redislock.ServerError)) })
	urlHelp["redis"] = `  redis://[USER:PASSWORD@]HOST[:PORT][/DB]              rediss:// for TLS
  redis+sentinel://HOST,.../MASTER[/DB]                 valkey:// also works
  redis+cluster://HOST,...
  redis+quorum://HOST,HOST,HOST
  redis+unix:///PATH
      Parameters: prefix, db, replicas, replica_timeout, liveness_window,
      keep_tokens, failover, max_ttl, sentinel_user, node_timeout, and those
      of go-redis.
      Environment: DLM_REDIS_USER, DLM_REDIS_PASSWORD,
      DLM_REDIS_SENTINEL_PASSWORD.`
}
