// Package runner implements dlm run, dlm acquire and the commands of dlm check. The caller
// validates the configuration and maps the result to an exit code.
//
// A request opens the store and waits for one lock. A job runs the command under that lock.
// Pools and takeover are jobs that obtain their lock in another way. A member of a shard
// group has a job for each shard that it owns.
//
// Most tests are in package main, because they cover the path from flags to exit codes. They
// replace the [System] to run in virtual time.
package runner

import "context"

// Run runs a command under a lock, and returns when none of its processes is left to
// supervise. Every error is a [*failure.Error].
//
// Run catches and forwards signals. If Ctrl-C at the terminal kills the command, Run
// releases the lock and then kills this process with SIGINT.
func Run(ctx context.Context, env Env, lock Lock, cmd Command) error {
	req := newRequest(&env, &lock)
	if cmd.Shards > 0 || cmd.ShardFile != "" {
		return newMember(req, &cmd).run(ctx)
	}
	return newJob(req, &cmd).run(ctx)
}
