//go:build !no_serve

package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/backends/raftlock"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/daemon"
)

func (c *clusterCLI) snapshot() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:   "snapshot FILE",
		Short: "Save a backup",
		Long: `Save a backup from a running node, or from the data directory of a stopped one.

A backup from a stopped node, or from one without a quorum, is marked as possibly
stale. It restores like any other.

An earlier backup in FILE is replaced. Any other file that is not empty is refused. Without a quorum, all nodes in --backend are
asked, and the most advanced state is saved.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("data-dir") {
				return c.connect(cmd, func(ctx context.Context, remote *remotelock.Backend) error {
					backup, err := daemon.SaveSnapshot(ctx, remote.ClusterOrNodes, args[0])
					if err == nil {
						c.say("%s", describeSaved(args[0], backup, "the node has no quorum"))
					}
					return explainSave(args[0], err)
				})
			}
			if dir == "" {
				return usageError("--data-dir is empty")
			}
			backup, err := daemon.SaveDirSnapshot(dir, args[0])
			if err == nil {
				c.say("%s", describeSaved(args[0], backup, "it comes from a stopped node"))
			}
			return explainSave(args[0], err)
		},
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "read this `directory` of a stopped node, without changing it")
	return cmd
}

func describeSaved(path string, backup raftlock.Backup, whyStale string) string {
	message := "saved the snapshot to " + display.Quote(path)
	if backup.Source.Stale {
		message += "; it is possibly stale: " + whyStale
	}
	return message
}

func explainSave(path string, err error) error {
	if errors.Is(err, raftlock.ErrStorage) {
		return exitWith(exitStore, "%w", err)
	}
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return exitWith(exitInternal, "cannot write %s: %w", display.Quote(path), pathErr.Err)
	}
	if err != nil && strings.Contains(err.Error(), "has no backup") { // the API has no code for it
		return exitWith(exitStore, "no node that responds has the cluster's state: %s. Start a surviving member and list it in --backend, "+
			"read its directory with --data-dir, or use an earlier backup", display.Printable(strings.ReplaceAll(err.Error(), "\n", "; ")))
	}
	return err
}

func (c *clusterCLI) restore() *cobra.Command {
	var overrides daemon.Overrides
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Continue a lost cluster's tokens in a new cluster",
		Long: `Raise the token counter above that of the snapshot, and pause new grants until
all locks of the old cluster have expired. The snapshot's locks are not restored:
they may have changed hands since. A longer pause stays in force.

Stop the old cluster first, and keep clients away from the new one until this
command returns. dlm serve --restore FILE has no such gap.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if overrides.TokenFloor < 0 || overrides.GrantDelay < 0 {
				return usageError("--token-floor and --grant-delay must not be negative")
			}
			backup, err := daemon.ReadBackupFile(args[0])
			if err != nil {
				return usageError("%w", err)
			}
			backup = overrides.Apply(backup, cmd.Flags())
			if err := backup.CheckClock(); err != nil { // a node of an older release does not check
				return usageError("%w (--token-floor)", err)
			}
			if backup.Source.Stale {
				c.say("the snapshot is possibly stale; the pause and the token floor allow for later grants")
			}
			return c.call(cmd, func(ctx context.Context, api clusterAPI) (string, error) { return restoreBackup(ctx, api, backup) })
		},
	}
	cmd.Flags().Int64Var(&overrides.TokenFloor, "token-floor", 0, daemon.TokenFloorUsage)
	durationVar(cmd.Flags(), &overrides.GrantDelay, "grant-delay", "", 0, daemon.GrantDelayUsage)
	return cmd
}

func restoreBackup(ctx context.Context, api clusterAPI, backup raftlock.Backup) (string, error) {
	req := daemon.RestoreRequest(backup)
	res, err := api.Restore(ctx, req)
	if err != nil {
		return "", err
	}
	if res.GrantsPaused == nil { // an older release
		status, err := api.Status(ctx, &dlmv1.StatusRequest{})
		if err != nil {
			return "", fmt.Errorf("restored, but cannot read the pause: %w", err)
		}
		res = &dlmv1.RestoreResponse{TokenFloor: req.TokenFloor, GrantDelay: req.GrantDelay, GrantsPaused: status.GrantsPaused}
	}
	message := fmt.Sprintf("restored: new tokens are above %d, and grants are paused for ", res.TokenFloor)
	delay, paused := res.GrantDelay.AsDuration(), res.GrantsPaused.AsDuration()
	if paused <= delay {
		return message + delay.String(), nil
	}
	return message + display.Round(paused).String() + "; an earlier restore set that pause, and dlm cluster shorten-pause shortens it", nil
}

func (c *clusterCLI) shortenPause() *cobra.Command {
	return &cobra.Command{
		Use:   "shorten-pause TIME",
		Short: "End a pause of grants within TIME from now",
		Long: `End a pause of grants within TIME from now. Grants pause after a restore, a merge,
or a start of all nodes on empty directories. For a cluster that is new, give 0s.

TIME must cover every lease of the old cluster: the longest TTL in use, minus the
time since its last node stopped. A shorter one lets a key have two holders.
All members must be running. The call is written to the audit log.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			var value durationValue
			if err := value.Set(args[0]); err != nil {
				return usageError("TIME is %s, %w", display.Quote(args[0]), err)
			}
			remaining := time.Duration(value)
			return c.call(cmd, func(ctx context.Context, api clusterAPI) (string, error) {
				res, err := api.Restore(ctx, &dlmv1.RestoreRequest{ShortenPauseTo: durationpb.New(remaining)})
				switch before := res.GetPausedBefore().AsDuration(); {
				case err != nil && strings.Contains(err.Error(), "grant_delay is missing"): // it has ignored the field
					return "", exitWith(exitStore, "the node runs a release that cannot shorten a pause; upgrade all members first")
				case before == 0:
					return "grants are not paused", err
				case before <= remaining:
					return fmt.Sprintf("the pause is unchanged: it ends in %v", display.Round(before)), err
				default:
					return fmt.Sprintf("shortened the pause from %v to %v", display.Round(before), remaining), err
				}
			})
		},
	}
}
