package server

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock/internal/group"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// MarkerKey names the failover marker of the primary that serves a hash tag.
func MarkerKey(prefix, tag string) string { return prefix + "{" + tag + "}:p" }

// NodeOf returns the address of a lock's primary in a cluster, and "" elsewhere.
func (c *Conn) NodeOf(ctx context.Context, key string) (string, error) {
	if c.Cluster == nil {
		return "", nil
	}
	return c.primaryOf(ctx, RecordKey(c.Prefix, key))
}

// primaryOf does no I/O, because the setup test has loaded the slot map.
func (c *Conn) primaryOf(ctx context.Context, name string) (string, error) {
	node, err := c.Cluster.MasterForKey(ctx, name)
	if err != nil {
		return "", storeerr.NotApplied(fmt.Errorf("redislock: %w", err))
	}
	return node.Options().Addr, nil
}

// MarkerKey names the failover marker of a node that [Conn.NodeOf] returned. All clients
// choose the same hash tag: the first of a fixed sequence that the node serves.
func (c *Conn) MarkerKey(ctx context.Context, node string) (string, error) {
	if c.Cluster == nil {
		return MarkerKey(c.Prefix, ProbeTag), nil
	}
	for i := 0; i < 16*Slots && ctx.Err() == nil; i++ {
		key := MarkerKey(c.Prefix, ProbeTag+":"+strconv.Itoa(i))
		if primary, _ := c.primaryOf(ctx, key); primary == node {
			return key, nil
		}
	}
	return "", storeerr.NotApplied(fmt.Errorf("redislock: cluster node %s no longer serves a slot", node))
}

// Group is a primary as the rules of a safe failover see it. One value serves one check.
type Group struct {
	conn *Conn
	key  string
	// stored holds the marker's values as they were last read or written.
	stored []string
}

var _ group.Server = (*Group)(nil)

// Group returns the primary that has a marker.
func (c *Conn) Group(markerKey string) *Group { return &Group{conn: c, key: markerKey} }

// Rules returns the settings of a safe failover.
func (c Config) Rules() group.Rules { return group.Rules{Replicas: c.Replicas, Pause: c.Pause} }

func (g *Group) call(term string, values ...string) Call {
	call := Call{Script: g.conn.MarkerScript, Keys: []string{g.key}, Args: []any{term, len(group.Fields)}, Renewal: true}
	for _, arg := range slices.Concat(group.Fields, values) {
		call.Args = append(call.Args, arg)
	}
	return call
}

// Read implements [group.Server].
func (g *Group) Read(ctx context.Context) (group.Primary, group.Marker, error) {
	reply, err := g.conn.Do(ctx, g.call(""))
	if err != nil {
		return group.Primary{}, group.Marker{}, err
	}
	now := time.UnixMicro(reply.Int())
	primary := group.ParsePrimary(ParseInfo(reply.Text()))
	primary.Now = now
	values := reply.List()
	g.stored = make([]string, len(group.Fields))
	for i := range g.stored {
		g.stored[i] = values.Text()
	}
	return primary, group.ParseMarker(g.stored), reply.Err()
}

// Swap implements [group.Server].
func (g *Group) Swap(ctx context.Context, term group.Term, m group.Marker, wait int) (group.Swapped, error) {
	values := m.Values()
	call := g.call(term.String(), slices.Concat(g.stored, values)...)
	call.Ack, call.MinAcks = wait > 0, wait
	reply, err := g.conn.Do(ctx, call)
	if err != nil {
		return group.Swapped{}, err
	}
	if reply.Unacked != nil && reply.Unacked.Problem == ProblemPermission {
		return group.Swapped{}, storeerr.Refused(reply.Unacked)
	}
	g.stored = values
	return group.Swapped{Now: time.UnixMicro(reply.Int()), OK: reply.Int() == 1, Acked: reply.Acked}, reply.Err()
}

// termAfter returns the term in the replies of INFO replication and INFO stats.
func termAfter(replication, stats *redis.Cmd) string {
	first, _ := replication.Text() // without it, the term matches none
	second, _ := stats.Text()
	return group.ParsePrimary(ParseInfo(first + second)).Term.String()
}
