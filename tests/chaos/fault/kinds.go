//go:build linux

// Package fault plans the faults of a chaos run and injects them.
package fault

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/tests/chaos/deploy"
)

// The names of schedules that are not a plain list of faults.
const (
	Mixed   = "mixed"
	OneDown = "one-down"
)

// The labels of the steps of [OneDown] in a history.
const (
	LeaderDown   = OneDown + " (leader)"
	FollowerDown = OneDown + " (follower)"
)

const credentials = "credentials"

type kind struct {
	name  string
	needs deploy.Feature
	// long is the length that the fault must exceed in every second round to have
	// its full effect. It is nil for faults that are always short.
	long   func(deploy.Store) time.Duration
	inject func(*injection) (heal func())
}

var kinds = slices.Concat(failureKinds, slowKinds)

var failureKinds = []kind{
	{"client-kill", 0, nil, (*injection).killClient},
	{"client-term", 0, nil, (*injection).terminateClient},
	{"client-pause", 0, leaseEnd, (*injection).pauseClient},
	{"client-partition", deploy.Servers, expiry, (*injection).isolateClient},
	{"follower-kill", deploy.Servers, ttl, (*injection).killFollower},
	{"leader-kill", deploy.Servers, failover, (*injection).killLeader},
	{"leader-term", deploy.Servers, nil, (*injection).terminateLeader},
	{"leader-pause", deploy.Servers, failover, (*injection).pauseLeader},
	{"gateway-term", deploy.Gateways, nil, (*injection).terminateGateway},
	{"crash", deploy.Servers, nil, (*injection).crash},
	{"partition", deploy.Servers, failover, (*injection).partition},
	{"one-way", deploy.Servers, failover, (*injection).partitionOneWay},
	{"delay", deploy.Servers, nil, (*injection).delay},
	{"loss", deploy.Servers, ttl, (*injection).lose},
	{"late-request", deploy.Servers, ttl, (*injection).stallRequests},
	{"late-response", deploy.Servers, nil, (*injection).stallResponses},
	{"dead-connections", deploy.Servers, nil, (*injection).strandConnections},
	{credentials, deploy.Credentials, ttl, (*injection).refuseCredentials},
	{"row-lock", deploy.RowLocks, ttl, (*injection).lockRows},
	{"table-lock", deploy.TableLocks, ttl, (*injection).lockTable},
	{"commit-cancel", deploy.CommitWaits, nil, (*injection).cancelCommits},
	{"switchover", deploy.Switchover, nil, (*injection).switchover},
	{"slot-migration", deploy.Slots, nil, (*injection).migrate},
	{"clock-back", deploy.Servers, nil, (*injection).stepClockBack},
	{"clock-forward", deploy.Servers, nil, (*injection).stepClockForward},
	{"clock-forward-all", deploy.Servers, nil, (*injection).stepAllClocksForward},
	{OneDown, deploy.Servers, downtime, (*injection).killNextNode},
}

func ttl(deploy.Store) time.Duration        { return deploy.TTL }
func expiry(s deploy.Store) time.Duration   { return s.Expiry }
func failover(s deploy.Store) time.Duration { return max(s.Failover, deploy.TTL) }
func downtime(deploy.Store) time.Duration   { return 4 * deploy.TTL }

// leaseEnd is when every store that expires a paused holder's lock has done so.
func leaseEnd(s deploy.Store) time.Duration { return min(s.Expiry, deploy.TTL*5/2) }

// Names returns the names of all faults.
func Names() []string {
	names := make([]string, len(kinds))
	for i, k := range kinds {
		names[i] = k.name
	}
	return names
}
