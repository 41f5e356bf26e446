package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

func (c *Checker) checkPrimaries(ctx context.Context) []driver.Finding {
	listCtx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	nodes, err := c.conn.Primaries(listCtx)
	if err != nil || len(nodes) == 0 {
		c.failed(cmp.Or(err, errors.New("the cluster has no primary that serves a slot")))
		return c.Findings
	}
	checks := make([]*Checker, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		checks[i] = New(server.New(node, c.conn.Config))
		checks[i].inCluster, checks[i].probeTag = true, c.tagOn(ctx, node)
		wg.Go(func() { checks[i].Run(ctx) })
	}
	wg.Wait()
	slices.SortFunc(checks, func(a, b *Checker) int { return strings.Compare(a.Server, b.Server) })
	return Merge(checks...)
}

// tagOn returns a hash tag that the node serves and no lock has, or "".
func (c *Checker) tagOn(ctx context.Context, node *redis.Client) string {
	for i := 0; i < 8*server.Slots && ctx.Err() == nil; i++ {
		tag := server.ProbeTag + ":" + strconv.Itoa(i)
		if primary, _ := c.conn.Cluster.MasterForKey(ctx, "{"+tag+"}"); primary == node {
			return tag
		}
	}
	return ""
}

// cluster checks the node's view of its cluster. It returns false if the client cannot
// reach all slots.
func (c *Checker) cluster(ctx context.Context) bool {
	if c.Info["cluster_enabled"] == "0" || !c.inCluster && c.Info["cluster_enabled"] == "" {
		return true
	}
	reply, err := c.Command(ctx, "cluster", "info")
	if err != nil {
		c.add(checkCluster, driver.SeverityUnknown, "the cluster state is unknown: "+reason(err),
			c.Allow("+cluster|info"))
		return c.inCluster
	}
	state := server.ParseInfo(fmt.Sprint(reply))
	if !c.inCluster {
		severity := driver.SeverityCritical
		if state["cluster_size"] == "1" {
			severity = driver.SeverityWarning // all slots are here, for now
		}
		c.add(checkCluster, severity, "the server is part of a cluster with "+state["cluster_size"]+
			" primaries, but the client is not a cluster client: locks on other nodes are refused (MOVED)",
			"use redis.NewClusterClient, or redis+cluster:// in a URL")
		return severity != driver.SeverityCritical
	}
	served := state["cluster_slots_ok"]
	full, ok := c.config(ctx, "cluster-require-full-coverage")
	effect := ""
	switch {
	case !ok:
	case full == "yes":
		effect = "; while one is not, all locks stop (cluster-require-full-coverage yes)"
	default:
		effect = "; while one is not, only its locks stop (cluster-require-full-coverage no)"
	}
	all := strconv.Itoa(server.Slots)
	detail := fmt.Sprintf("cluster_state is %s, and %s of %s slots are served%s", state["cluster_state"], served, all, effect)
	if state["cluster_state"] != "ok" || served != all {
		c.add(checkCluster, driver.SeverityCritical, detail,
			"bring back the primaries that are missing, or give their slots to others (redis-cli --cluster check, then --cluster fix)")
		return true
	}
	c.ok(checkCluster, "%s", detail)
	return true
}
