package etcdlock

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

// checkTimeout bounds each step of a check.
const checkTimeout = 3 * time.Second

type checker struct {
	doctor.Report
	b         *Backend
	responded bool // any endpoint
}

// Check implements [driver.Checker].
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := b.ready(ctx); err != nil {
		return nil, err
	}
	c := &checker{b: b}
	run := func(server string, steps ...func(context.Context)) {
		c.Server = server
		for _, step := range steps {
			ctx, cancel := context.WithTimeout(ctx, checkTimeout)
			step(ctx)
			cancel()
		}
	}
	for _, endpoint := range b.client.Endpoints() {
		run(endpoint, c.member)
	}
	run("", c.members, c.alarms, c.permissions, c.history, c.lease)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return c.Findings, nil
}

// member checks one endpoint.
func (c *checker) member(ctx context.Context) {
	status, err := c.b.client.Status(ctx, c.Server)
	switch err = c.b.classifyFirst(ctx, err); {
	case hasProblem(err, ProblemPermission), hasProblem(err, ProblemAuth):
		c.Addf("version", driver.SeverityUnknown, "run the check as a user with the root role",
			"this user may not read the member's version, leader or database size")
		c.responded = true
		return
	case err != nil:
		c.Addf("member", driver.SeverityWarning, "start it, or remove it from the endpoints", "does not respond: %v", err)
		return
	}
	c.Findings = append(c.Findings, versionFinding(c.Server, status.Version))
	if warning := c.b.tokenRefreshWarning(status.Version); warning != "" {
		c.Addf("authentication", driver.SeverityWarning, tokenRefreshFix, "%s", warning)
	}
	if status.Leader == 0 {
		c.Addf("leader", driver.SeverityCritical, "start a majority of the members", "has no leader")
	}
	if status.IsLearner {
		c.Addf("member", driver.SeverityWarning, "remove it from the endpoints", "is a learner, which does not serve lock requests")
	}
	c.space(status)
	c.responded = true
}

// members checks the size of the cluster.
func (c *checker) members(ctx context.Context) {
	if !c.responded {
		c.Addf("member", driver.SeverityCritical, "check the endpoints and the network", "no member responds")
		return
	}
	list, err := onVoter(c.b, func() (*clientv3.MemberListResponse, error) { return c.b.client.MemberList(ctx) })
	switch {
	case err != nil:
		c.Addf("members", driver.SeverityUnknown, "", "cannot list the members: %v", err)
	case fromProxy(list):
		c.Addf("members", driver.SeverityUnknown, "also run the check against the members",
			"the endpoint is a gRPC proxy, which hides the cluster's members")
		return
	case len(list.Members) == 1:
		c.Addf("members", driver.SeverityWarning, "run three or five members",
			"there is one member; locks are unavailable while it is down")
	case len(list.Members)%2 == 0:
		c.Addf("members", driver.SeverityWarning, "run an odd number of members",
			"there are %d members, which survive no more failures than %d", len(list.Members), len(list.Members)-1)
	default:
		c.Addf("members", driver.SeverityOK, "", "there are %d members", len(list.Members))
	}
	if err == nil && len(list.Members) > 1 && c.b.endpoints() == 1 {
		c.Addf("endpoints", driver.SeverityWarning, "list all members as endpoints",
			"the client has only one endpoint, so it cannot fail over")
	}
}

// fromProxy recognizes the gRPC proxy, which by default lists itself without an ID.
func fromProxy(list *clientv3.MemberListResponse) bool {
	return len(list.Members) > 0 && list.Members[0].ID == 0
}

// space judges how full the database is.
func (c *checker) space(s *clientv3.StatusResponse) {
	quota, assumed := s.DbSizeQuota, ""
	if quota == 0 {
		quota, assumed = 2<<30, " (if the quota is the default)" // older servers do not say
	}
	percent := 100 * s.DbSize / quota
	detail := fmt.Sprintf("the database uses %d%% of its quota%s", percent, assumed)
	if percent >= 80 {
		c.Addf("space", driver.SeverityWarning, "compact the history (--auto-compaction-retention) and defragment; at 100% acquisitions fail",
			"%s", detail)
		return
	}
	c.Addf("space", driver.SeverityOK, "", "%s", detail)
}

func (c *checker) alarms(ctx context.Context) {
	list, err := onVoter(c.b, func() (*clientv3.AlarmResponse, error) { return c.b.client.AlarmList(ctx) })
	if err != nil {
		c.Addf("alarms", driver.SeverityUnknown, "", "the alarms cannot be read: %v", err)
		return
	}
	for _, a := range list.Alarms {
		switch a.Alarm {
		case pb.AlarmType_NOSPACE:
			c.Addf("alarms", driver.SeverityCritical, "compact, defragment, and disarm the alarm",
				"member %x has raised NOSPACE: acquisitions fail", a.MemberID)
		case pb.AlarmType_CORRUPT:
			c.Addf("alarms", driver.SeverityCritical, "replace the member by a new one",
				"member %x has raised CORRUPT: the members' data differ", a.MemberID)
		default:
		}
	}
	if len(list.Alarms) == 0 {
		c.Addf("alarms", driver.SeverityOK, "", "no alarm is raised")
	}
}

// permissions checks read and write access without writing.
func (c *checker) permissions(ctx context.Context) {
	name := c.b.opts.Prefix + sessionSection + "check"
	_, err := c.b.send(ctx, txn{
		conds:     []clientv3.Cmp{createdAt(name, -1)},
		then:      []clientv3.Op{clientv3.OpPut(name, "")},
		otherwise: []clientv3.Op{clientv3.OpGet(c.b.opts.Prefix, clientv3.WithRange(after(c.b.opts.Prefix)), clientv3.WithLimit(1))},
	})
	switch err = c.b.diagnose(c.b.classify(ctx, err)); {
	case err == nil:
		c.Addf("rights", driver.SeverityOK, "", "the user can read and write the prefix")
	case hasProblem(err, ProblemPermission):
		c.Addf("rights", driver.SeverityCritical, fmt.Sprintf("etcdctl role grant-permission ROLE --prefix=true readwrite %q", c.b.opts.Prefix),
			"%v", err)
	default:
		c.Addf("rights", driver.SeverityCritical, "", "%v", err)
	}
}

const (
	// longHistory is how many revisions may be kept before it is worth a warning.
	longHistory = 100_000
	// youngHistory is the same for a cluster that has never been compacted. One
	// revision can hold a batch of many locks.
	youngHistory = 10_000
)

// oldRevision returns a revision that should have been compacted, or 0.
func oldRevision(current int64) int64 {
	if current <= youngHistory {
		return 0
	}
	return max(current-longHistory, 1)
}

// history finds out whether the history is compacted now and then.
func (c *checker) history(ctx context.Context) {
	name := c.b.opts.Prefix + sessionSection + "check"
	resp, err := c.b.get(ctx, clientv3.OpGet(name))
	if err == nil && oldRevision(resp.Header.Revision) > 0 {
		_, err = c.b.get(ctx, clientv3.OpGet(name, clientv3.WithRev(oldRevision(resp.Header.Revision))))
	} else if err == nil {
		err = rpctypes.ErrCompacted // there is not that much of it
	}
	c.Findings = append(c.Findings, compacted(err))
}

// compacted rates the result of reading an old revision.
func compacted(err error) driver.Finding {
	f := driver.Finding{Check: "history"}
	switch {
	case err == nil:
		f.Severity = driver.SeverityWarning
		f.Detail = "the history has not been compacted for a long time; etcd keeps every released lock, which uses quota and slows down listings"
		f.Fix = "start the members with --auto-compaction-mode=periodic --auto-compaction-retention=5m, or less if the cluster " +
			"has more than 300 revisions a second, or compact in another way"
	case matches(err, rpctypes.ErrCompacted):
		f.Detail = "the history is short"
	default:
		f.Severity = driver.SeverityUnknown
		f.Detail = "the history cannot be read: " + err.Error()
	}
	return f
}

// lease finds out the shortest TTL.
func (c *checker) lease(ctx context.Context) {
	granted, err := c.b.leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 1}, waitForReady)
	if err != nil {
		c.Addf("lease", driver.SeverityCritical, "", "cannot create a lease: %v", err)
		return
	}
	_, _ = c.b.leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: granted.ID}) // or it expires
	c.Addf("lease", driver.SeverityOK, "", "the shortest TTL is %ds", granted.TTL)
}
