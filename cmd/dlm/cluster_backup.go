//go:build !no_serve

package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/internal/daemon"
)

func (c *clusterCLI) snapshot() *cobra.Command {
	return &cobra.Command{
		Use:   "snapshot FILE",
		Short: "Save a backup",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.call(cmd, func(ctx context.Context, api clusterAPI) (string, error) {
				err := daemon.SaveSnapshot(ctx, api, args[0])
				if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
					err = exitWith(exitInternal, "cannot write %s: %w", quote(args[0]), pathErr.Err)
				}
				return "saved the snapshot to " + quote(args[0]), err
			})
		},
	}
}

func (c *clusterCLI) restore() *cobra.Command {
	var floor int64
	var delay time.Duration
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Continue a lost cluster's tokens in a new cluster",
		Long: `Raise the token counter above that of the snapshot, and pause new grants until
all locks of the old cluster have expired. The snapshot's locks are not restored:
they may have changed hands since.

Stop the old cluster first, and keep clients away from the new one until this
command returns. dlm serve --restore FILE has no such gap.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if floor < 0 || delay < 0 {
				return usageError("--token-floor and --grant-delay must not be negative")
			}
			backup, err := daemon.ReadBackupFile(args[0])
			if err != nil {
				return usageError("%w", err)
			}
			if !cmd.Flags().Changed("grant-delay") {
				delay = backup.GrantDelay
			}
			floor = max(floor, backup.TokenFloor)
			return c.call(cmd, func(ctx context.Context, api clusterAPI) (string, error) {
				_, err := api.Restore(ctx, &dlmv1.RestoreRequest{TokenFloor: floor, GrantDelay: durationpb.New(delay)})
				return fmt.Sprintf("restored: new tokens are above %d, and grants are paused for %v", floor, delay), err
			})
		},
	}
	cmd.Flags().Int64Var(&floor, "token-floor", 0, "highest token that any resource has seen")
	durationVar(cmd.Flags(), &delay, "grant-delay", "", 0, "longest TTL in use (default the old max-ttl)")
	return cmd
}
