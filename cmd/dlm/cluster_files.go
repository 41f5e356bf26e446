//go:build !no_serve

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/daemon/clusterdir"
)

// fileCommands change the files of a cluster, and contact no node.
func (c *clusterCLI) fileCommands() []*cobra.Command {
	return []*cobra.Command{c.initDir(), c.addClient(), c.removeClient(), c.addNode(), c.moveNode(), c.removeNode(), c.renew(), c.rotateCA()}
}

// instructions are what to do next: commands, and comments that begin with #.
type instructions struct {
	clusterdir.Result
	dir   clusterdir.Dir
	lines []string
}

func (s *instructions) comment(format string, args ...any) {
	s.lines = append(s.lines, "# "+display.Printable(fmt.Sprintf(format, args...)))
}

func (s *instructions) command(args ...string) {
	for i, arg := range args {
		if !strings.HasPrefix(arg, "--") { // paths are absolute, and names begin with a letter or digit
			args[i] = display.ShellQuote(arg)
		}
	}
	s.lines = append(s.lines, "dlm "+strings.Join(args, " "))
}

func (s *instructions) serve(node string) { s.command("serve", "--config", s.dir.ConfigFile(node)) }

func (s *instructions) as(client string, args ...string) {
	s.command(append([]string{"--backend", s.dir.URL(s.Cluster, client)}, args...)...)
}

// copyFiles lists the changed files of each node.
func (s *instructions) copyFiles() {
	s.comment("Copy these files to the nodes that do not run from %s:", s.dir)
	for _, n := range s.Nodes {
		if files := slices.DeleteFunc(slices.Clone(s.Changed), func(name string) bool { return filepath.Dir(name) != n.Name }); len(files) > 0 {
			s.comment("  to %s: %s", n.Host, strings.Join(files, " "))
		}
	}
}

func (s *instructions) copyAndReload() {
	s.copyFiles()
	s.comment("A running node loads them within a few seconds.")
}

// changeFiles runs an operation on the directory, and prints what to do next.
func (c *clusterCLI) changeFiles(
	cmd *cobra.Command, path string, operation func(clusterdir.Dir) (clusterdir.Result, error), next func(*instructions),
) error {
	abs, err := filepath.Abs(path)
	if path == "" || err != nil {
		return usageError("%q is not a directory", path)
	}
	// The operation ignores the context: a signal waits until all files are written.
	return interruptible(cmd.Context(), func(context.Context) (err error) {
		s := &instructions{dir: clusterdir.Dir(abs)}
		if s.Result, err = operation(s.dir); errors.Is(err, clusterdir.ErrInvalid) {
			return usageError("%w", err)
		} else if err != nil {
			return exitWith(exitCannotWrite, "%w", err)
		}
		for _, warning := range s.Warnings {
			c.say("warning: %s", warning)
		}
		if s.Backup != "" {
			s.comment("The previous files are in %s.", s.Backup)
		}
		if !s.CAExpiry.IsZero() {
			s.comment("The new CA expires at %s.", s.CAExpiry.Format(time.RFC3339))
		}
		if !s.Expiry.IsZero() {
			s.comment("The new certificates expire at %s.", s.Expiry.Format(time.RFC3339))
		}
		next(s)
		_, err = io.WriteString(c.Out, strings.Join(s.lines, "\n")+"\n")
		return output(err)
	})
}

// lifetimeFlags defines --valid-for and, if asked, --ca-valid-for.
func lifetimeFlags(cmd *cobra.Command, withCA bool) *clusterdir.Lifetimes {
	l := &clusterdir.Lifetimes{CA: clusterdir.DefaultCALifetime}
	// Unlike a TTL, a lifetime needs a unit: a bare 365 is not meant as seconds.
	cmd.Flags().DurationVar(&l.Node, "valid-for", clusterdir.DefaultNodeLifetime, "lifetime of the nodes' certificates")
	cmd.Flag("valid-for").DefValue = "365d"
	if withCA {
		cmd.Flags().DurationVar(&l.CA, "ca-valid-for", l.CA, "lifetime of the CA")
		cmd.Flag("ca-valid-for").DefValue = "3650d"
	}
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if min(l.Node, l.CA) < time.Second {
			return usageError("the lifetime of a certificate must be at least 1s")
		}
		return nil
	}
	return l
}

func (c *clusterCLI) initDir() *cobra.Command {
	var nodes, serverNames []string
	cmd := &cobra.Command{
		Use:   "init DIR --node NAME=HOST...",
		Short: "Write the certificates and settings of a new cluster",
		Long: `Write a CA, an admin token, and for each node a directory with its certificates
and settings. Then print what to run. No file is overwritten.

HOST is a name or an IP address. HOST:PORT:PEER-PORT also sets the ports, which
are 7420 and 7421, or the next free ones for nodes that share a host.

Keep DIR private. The other commands that take DIR need it.`,
		Example: "  dlm cluster init locks --node n1=10.0.0.1 --node n2=10.0.0.2 --node n3=10.0.0.3",
		Args:    cobra.ExactArgs(1),
	}
	cmd.Flags().StringSliceVar(&nodes, "node", nil, "a node as `NAME=HOST`; repeat for each")
	cmd.Flags().StringSliceVar(&serverNames, "server-name", nil, "further `names` of all nodes, such as a load balancer's")
	lifetimes := lifetimeFlags(cmd, true)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(nodes) == 0 {
			return usageError("give --node NAME=HOST for each node; a cluster needs three to survive a failure")
		}
		operation := func(d clusterdir.Dir) (clusterdir.Result, error) { return d.Init(nodes, serverNames, *lifetimes) }
		return c.changeFiles(cmd, args[0], operation, func(s *instructions) {
			s.comment("Copy each node's directory to its host, under any path, and start the nodes:")
			for _, n := range s.Nodes {
				s.serve(n.Name)
			}
			s.comment("Then take a lock:")
			s.as(clusterdir.Admin, "run", "hello", "--", "echo", "locked")
			s.comment("Nodes that first start more than %v minutes from now pause their grants; `dlm cluster shorten-pause 0s` ends that.",
				clusterdir.NewClusterWindow.Minutes())
			s.comment("Keep %s private: it has the CA's key and the admin token.", s.dir)
		})
	}
	return cmd
}

func (c *clusterCLI) addClient() *cobra.Command {
	var client clusterdir.Client
	cmd := &cobra.Command{
		Use:     "add-client DIR NAME",
		Short:   "Write a token, and add it to each node's clients file",
		Example: "  dlm cluster add-client locks billing --prefix billing/",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if client.Name = args[1]; cmd.Flags().Changed("permissions") && len(client.Permissions) == 0 {
				return usageError("--permissions is empty; give it a value or leave it out")
			}
			operation := func(d clusterdir.Dir) (clusterdir.Result, error) { return d.AddClient(client) }
			return c.changeFiles(cmd, args[0], operation, func(s *instructions) {
				s.copyAndReload()
				s.comment("The client needs %s and %s:", s.dir.CAFile(), s.dir.TokenFile(client.Name))
				s.lines = append(s.lines, "export DLM_BACKEND="+display.ShellQuote(s.dir.URL(s.Cluster, client.Name)))
			})
		},
	}
	cmd.Flags().StringArrayVar(&client.Prefixes, "prefix", nil, "allow keys that begin with this `text`; repeatable (default all)")
	cmd.Flags().StringSliceVar(&client.Permissions, "permissions", nil, "`list` of acquire, read, resize, force, admin (default acquire,read)")
	return cmd
}

func (c *clusterCLI) removeClient() *cobra.Command {
	return &cobra.Command{
		Use:   "remove-client DIR NAME",
		Short: "Remove a client from each node's clients file",
		Args:  cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			operation := func(d clusterdir.Dir) (clusterdir.Result, error) { return d.RemoveClient(args[1]) }
			return c.changeFiles(cmd, args[0], operation, (*instructions).copyAndReload)
		},
	}
}

func (c *clusterCLI) addNode() *cobra.Command {
	cmd := &cobra.Command{Use: "add-node DIR NAME=HOST", Short: "Write the files of a further node", Args: cobra.ExactArgs(2)}
	lifetimes := lifetimeFlags(cmd, false)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		operation := func(d clusterdir.Dir) (clusterdir.Result, error) { return d.AddNode(args[1], *lifetimes) }
		return c.changeFiles(cmd, args[0], operation, func(s *instructions) {
			s.copyFiles()
			s.comment("Start the new node. It joins by itself, and the others need no restart:")
			s.serve(s.Nodes[len(s.Nodes)-1].Name)
			s.comment("Add it to the clients' URLs, as in:")
			s.as(clusterdir.Admin, "cluster", "status")
		})
	}
	return cmd
}

func (c *clusterCLI) moveNode() *cobra.Command {
	cmd := &cobra.Command{Use: "move-node DIR NAME=HOST...", Short: "Change the addresses of nodes in the files", Args: cobra.MinimumNArgs(2)}
	lifetimes := lifetimeFlags(cmd, false)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		operation := func(d clusterdir.Dir) (clusterdir.Result, error) { return d.MoveNodes(args[1:], *lifetimes) }
		return c.changeFiles(cmd, args[0], operation, func(s *instructions) {
			s.copyFiles()
			s.comment("Stop each moved node, and start it at its new address with its data:")
			for _, n := range s.Nodes {
				if slices.Contains(s.Changed, filepath.Join(n.Name, "server.crt")) {
					s.serve(n.Name)
				}
			}
			s.comment("Update the clients' URLs, as in:")
			s.as(clusterdir.Admin, "cluster", "status")
		})
	}
	return cmd
}

func (c *clusterCLI) removeNode() *cobra.Command {
	return &cobra.Command{
		Use:   "remove-node DIR NAME",
		Short: "Remove a node from the files",
		Args:  cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			operation := func(d clusterdir.Dir) (clusterdir.Result, error) { return d.RemoveNode(args[1]) }
			return c.changeFiles(cmd, args[0], operation, func(s *instructions) {
				s.copyFiles()
				s.comment("If the node is still a member, remove it, and then stop it:")
				s.as(clusterdir.Admin, "cluster", "remove", args[1])
				s.comment("Its certificates stay valid. If its keys may have leaked, run dlm cluster rotate-ca.")
			})
		},
	}
}

func (c *clusterCLI) renew() *cobra.Command {
	cmd := &cobra.Command{Use: "renew DIR [NODE...]", Short: "Issue new certificates for all nodes, or for some", Args: cobra.MinimumNArgs(1)}
	lifetimes := lifetimeFlags(cmd, false)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		operation := func(d clusterdir.Dir) (clusterdir.Result, error) { return d.Renew(args[1:], *lifetimes) }
		return c.changeFiles(cmd, args[0], operation, func(s *instructions) {
			s.copyAndReload()
			s.as(clusterdir.Admin, "doctor")
		})
	}
	return cmd
}

func (c *clusterCLI) rotateCA() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rotate-ca DIR trust|reissue|drop",
		Short: "Replace the CA in three steps, without an outage",
		Long: `Replace the CA in three steps. Copy the files of each before you take the next.

  trust    nodes and clients trust a new CA as well
  reissue  the nodes get certificates from the new CA
  drop     nodes and clients no longer trust the old CA`,
		Args: cobra.ExactArgs(2),
	}
	lifetimes := lifetimeFlags(cmd, true)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		step := clusterdir.Step(args[1])
		operation := func(d clusterdir.Dir) (clusterdir.Result, error) { return d.RotateCA(step, *lifetimes) }
		return c.changeFiles(cmd, args[0], operation, func(s *instructions) {
			s.copyAndReload()
			if step != clusterdir.Reissue {
				s.comment("Copy %s to all clients.", s.dir.CAFile())
			}
			if next := s.dir.NextStep(); next != clusterdir.Trust {
				s.comment("When all have the files, run:")
				s.command("cluster", "rotate-ca", string(s.dir), string(next))
			}
		})
	}
	return cmd
}
