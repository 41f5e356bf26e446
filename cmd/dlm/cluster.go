//go:build !no_serve

package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon"
)

func init() { registerCommand((*app).clusterCommand) }

// clusterAPI is the administration API of a node.
type clusterAPI = dlmv1connect.ClusterServiceClient

// clusterCLI builds the subcommands of dlm cluster.
type clusterCLI struct {
	*app
	timeout time.Duration
}

func (a *app) clusterCommand() *cobra.Command {
	c := &clusterCLI{app: a}
	cmd := &cobra.Command{
		Use:   "cluster",
		Short: "Administer a cluster of dlm serve nodes",
		Long: "Administer the cluster that --backend names (default dlm://" + daemon.DefaultAddr + ").\n" +
			"The commands that take DIR change the cluster's files, and contact no node.",
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return usageError("missing command; see dlm cluster --help") },
	}
	durationVar(cmd.PersistentFlags(), &c.timeout, "timeout", "", time.Minute, "limit for the operation")
	cmd.AddCommand(c.status(), c.add(), c.remove(), c.transfer(), c.snapshot(), c.restore(), c.shortenPause())
	cmd.AddCommand(c.fileCommands()...)
	return cmd
}

// daemonStore returns the selected store, which must be a daemon.
func (c *clusterCLI) daemonStore() (*dlmurl.Store, error) {
	if _, source, _ := c.backendURL(); source == defaultSource {
		c.backend = "dlm://" + daemon.DefaultAddr
	}
	store, err := c.store()
	if err == nil && store.Name != "dlm" {
		return nil, usageError("dlm cluster needs a dlm:// or dlms:// backend, not %v", store)
	}
	return store, err
}

// call connects, runs f, and prints the message that f returns on success.
func (c *clusterCLI) call(cmd *cobra.Command, f func(context.Context, clusterAPI) (string, error)) error {
	return c.connect(cmd, func(ctx context.Context, remote *remotelock.Backend) error {
		return remote.Cluster(ctx, func(api clusterAPI) error {
			message, err := f(ctx, api)
			if err == nil && message != "" {
				c.say("%s", message)
			}
			return err
		})
	})
}

// connect runs f on the selected daemon, within --timeout.
func (c *clusterCLI) connect(cmd *cobra.Command, f func(context.Context, *remotelock.Backend) error) error {
	if c.timeout <= 0 {
		return usageError("--timeout is %v, must be positive", c.timeout)
	}
	store, err := c.daemonStore()
	if err != nil {
		return err
	}
	return interruptible(cmd.Context(), func(ctx context.Context) error {
		openCtx, cancel := context.WithTimeout(ctx, c.connectTimeout)
		defer cancel()
		backend, err := store.Open(openCtx)
		if err != nil {
			return unavailable(ctx, store, err)
		}
		defer backend.Close()
		callCtx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		remote, _ := driver.As[*remotelock.Backend](backend)
		return storeError(ctx, store, f(callCtx, remote))
	})
}

func (c *clusterCLI) add() *cobra.Command {
	return &cobra.Command{
		Use:   "add PEER-ADDRESS",
		Short: "Add a node that runs with --await-add",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.call(cmd, func(ctx context.Context, api clusterAPI) (string, error) {
				res, err := api.AddMember(ctx, &dlmv1.AddMemberRequest{Address: args[0]})
				return fmt.Sprintf("added %s as member %s", display.Quote(args[0]), res.GetMember().GetId()), err
			})
		},
	}
}

func (c *clusterCLI) remove() *cobra.Command {
	return &cobra.Command{
		Use:   "remove MEMBER",
		Short: "Remove a node by its id, name or peer address",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.call(cmd, func(ctx context.Context, api clusterAPI) (string, error) {
				_, err := api.RemoveMember(ctx, &dlmv1.RemoveMemberRequest{Member: args[0]})
				return "removed " + display.Quote(args[0]), err
			})
		},
	}
}

func (c *clusterCLI) transfer() *cobra.Command {
	return &cobra.Command{
		Use:   "transfer [MEMBER]",
		Short: "Make another node the leader",
		Args:  cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.call(cmd, func(ctx context.Context, api clusterAPI) (string, error) {
				_, err := api.TransferLeadership(ctx, &dlmv1.TransferLeadershipRequest{Member: cmp.Or(args...)})
				return "transferred the leadership", err
			})
		},
	}
}
