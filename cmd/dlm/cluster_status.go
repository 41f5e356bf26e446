//go:build !no_serve

package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/apiconv"
)

type (
	clusterJSON struct {
		ClusterID    string       `json:"cluster_id"`
		LeaderID     string       `json:"leader_id"`
		Term         uint64       `json:"term"`
		Locks        int64        `json:"locks"`
		Waiters      int64        `json:"waiters"`
		GrantsPaused int64        `json:"grants_paused_ms"`
		Members      []memberJSON `json:"members"`
		Problem      string       `json:"problem,omitempty"`
	}
	memberJSON struct {
		ID        string `json:"id"`
		Name      string `json:"name"`
		Address   string `json:"address"`
		Role      string `json:"role"`
		Reachable bool   `json:"reachable"`
		Lag       uint64 `json:"lag"`
		Error     string `json:"error,omitempty"`
	}
)

func (c *clusterCLI) status() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the members; exit with 69 if there is no leader or the node grants nothing",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.call(cmd, func(ctx context.Context, api clusterAPI) (string, error) {
				status, err := api.Status(ctx, &dlmv1.StatusRequest{})
				if err != nil {
					return "", err
				}
				if asJSON {
					err = writeJSON(c.Out, clusterToJSON(status))
				} else {
					err = writeClusterTable(c.Out, status)
				}
				if problem := statusProblem(status); err == nil && problem != "" {
					return "", exitWith(exitStore, "%s", problem)
				}
				return "", output(err)
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print a JSON object")
	return cmd
}

func statusProblem(s *dlmv1.StatusResponse) string {
	switch {
	case s.LeaderId != "":
		return display.Printable(s.Problem)
	case s.Problem != "":
		return "no leader is known, and " + display.Printable(s.Problem)
	case len(s.Members) == 0:
		return "the cluster has no leader: this node has not joined one; ask the other nodes"
	}
	return "the cluster has no leader" + missingMajority(s.Members)
}

// missingMajority says that too few voters are left for an election, or returns "".
// A voter that has come back empty is another node, so it is missing too.
func missingMajority(members []*dlmv1.Member) string {
	var voters, missing int
	for _, m := range members {
		if m.Voter {
			voters++
		}
		if m.Voter && !m.Reachable {
			missing++
		}
	}
	if voters-missing > voters/2 {
		return ""
	}
	return fmt.Sprintf(": %d of %d voters are down, cut off or without their data. %s", missing, voters, apiconv.LostMajorityAdvice)
}

func memberRole(m *dlmv1.Member) string {
	switch {
	case m.Leader:
		return "leader"
	case m.Voter:
		return "follower"
	}
	return "non-voter"
}

func clusterToJSON(s *dlmv1.StatusResponse) clusterJSON {
	out := clusterJSON{s.ClusterId, s.LeaderId, s.Term, s.Locks, s.Waiters, s.GrantsPaused.AsDuration().Milliseconds(), []memberJSON{}, s.Problem}
	for _, m := range s.Members {
		out.Members = append(out.Members, memberJSON{m.Id, m.Name, m.Address, memberRole(m), m.Reachable, m.Lag, m.Error})
	}
	return out
}

func writeClusterTable(w io.Writer, s *dlmv1.StatusResponse) error {
	fmt.Fprintf(w, "cluster %s: term %d, %d held, %d waiting\n", display.Quote(s.ClusterId), s.Term, s.Locks, s.Waiters)
	if paused := s.GrantsPaused.AsDuration(); paused > 0 {
		fmt.Fprintf(w, "grants are paused for %v, while an earlier cluster's leases run out; "+
			"if none of its holders can still be working, `dlm cluster shorten-pause 0s` ends the pause\n", display.Round(paused))
	}
	t := newTable(w, "NAME", "ID", "PEER ADDRESS", "ROLE", "LAG", "STATE")
	for _, m := range s.Members {
		lag, state := strconv.FormatUint(m.Lag, 10), "up"
		if !m.Reachable {
			lag, state = "-", "unreachable: "+display.Printable(m.Error)
		}
		t.row(cmp.Or(display.Printable(m.Name), "-"), display.Quote(m.Id), cmp.Or(display.Printable(m.Address), "-"), memberRole(m), lag, state)
	}
	return t.flush()
}
