package etcdlock

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
)

// oldest is the oldest version of etcd that will do.
const oldest = "3.4"

// setup looks at the server unless that was done. If the server does not do for
// locks, it fails, and the next call looks again.
func (b *Backend) setup(ctx context.Context) error {
	b.mu.Lock()
	looked := b.version != ""
	b.mu.Unlock()
	if looked {
		return nil
	}
	status, err := pb.NewMaintenanceClient(b.client.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		err = classifyFirst(ctx, err, b.opts.Prefix)
		if is(err, ProblemPermission) {
			return nil // it may not be asked; then less is found out
		}
		return err
	}
	if older(status.Version, oldest) {
		return problem(ProblemTooOld, nil, "etcd %s, must be %s or later", status.Version, oldest)
	}
	b.mu.Lock()
	b.version = status.Version
	b.mu.Unlock()
	return nil
}

// older compares two versions, such as 3.4 and 3.10.1.
func older(a, b string) bool {
	x, y := strings.Split(a, "."), strings.Split(b, ".")
	for i := range y {
		if i >= len(x) {
			return true
		}
		m, _ := strconv.Atoi(x[i])
		n, _ := strconv.Atoi(y[i])
		if m != n {
			return m < n
		}
	}
	return false
}

// checkPatience bounds the question to one member.
const checkPatience = 3 * time.Second

// Check implements [driver.Checker].
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := b.enter(ctx); err != nil {
		return nil, err
	}
	c := &checkup{b: b, ctx: ctx}
	c.members()
	c.alarms()
	c.rights()
	c.history()
	c.lease()
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return c.found, nil
}

type checkup struct {
	b     *Backend
	ctx   context.Context
	found []driver.Finding
}

func (c *checkup) add(check string, s driver.Severity, server, detail, fix string) {
	c.found = append(c.found, driver.Finding{Check: check, Severity: s, Server: server, Detail: detail, Fix: fix})
}

func (c *checkup) brief() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.ctx, checkPatience)
}

// member checks one endpoint, and reports whether it responded.
func (c *checkup) member(endpoint string) bool {
	ctx, cancel := c.brief()
	defer cancel()
	status, err := c.b.client.Status(ctx, endpoint)
	switch err = classifyFirst(c.ctx, err, c.b.opts.Prefix); {
	case is(err, ProblemPermission), is(err, ProblemAuth):
		c.add("version", driver.SeverityUnknown, endpoint, "this user may not read the member's version, leader or database size",
			"run the check as a user with the root role")
		return true
	case err != nil:
		c.add("member", driver.SeverityWarning, endpoint, "does not respond: "+err.Error(), "start it, or remove it from the endpoints")
		return false
	}
	c.found = append(c.found, versionFinding(endpoint, status.Version))
	if warning := c.b.tokenRefreshWarning(status.Version); warning != "" {
		c.add("authentication", driver.SeverityWarning, endpoint, warning, tokenRefreshFix)
	}
	if status.Leader == 0 {
		c.add("leader", driver.SeverityCritical, endpoint, "has no leader", "start a majority of the members")
	}
	if status.IsLearner {
		c.add("member", driver.SeverityWarning, endpoint, "is a learner, which does not serve lock requests", "remove it from the endpoints")
	}
	c.space(endpoint, status)
	return true
}

// members checks each endpoint, and the size of the cluster.
func (c *checkup) members() {
	endpoints, responded := c.b.client.Endpoints(), false
	for _, endpoint := range endpoints {
		responded = c.member(endpoint) || responded
	}
	if !responded {
		c.add("member", driver.SeverityCritical, "", "no member responds", "check the endpoints and the network")
		return
	}
	ctx, cancel := c.brief()
	defer cancel()
	list, err := c.b.client.MemberList(ctx)
	switch {
	case err != nil:
		c.add("members", driver.SeverityUnknown, "", "cannot list the members: "+err.Error(), "")
	case fromProxy(list):
		c.add("members", driver.SeverityUnknown, "", "the endpoint is a gRPC proxy, which hides the cluster's members",
			"also run the check against the members")
		return
	case len(list.Members) == 1:
		c.add("members", driver.SeverityWarning, "", "there is one member; locks are unavailable while it is down",
			"run three or five members")
	case len(list.Members)%2 == 0:
		c.add("members", driver.SeverityWarning, "", fmt.Sprintf("there are %d members, which survive no more failures than %d",
			len(list.Members), len(list.Members)-1), "run an odd number of members")
	default:
		c.add("members", driver.SeverityOK, "", fmt.Sprintf("there are %d members", len(list.Members)), "")
	}
	if err == nil && len(list.Members) > 1 && len(endpoints) == 1 {
		c.add("endpoints", driver.SeverityWarning, "", "the client has only one endpoint, so it cannot fail over",
			"list all members as endpoints")
	}
}

// space judges how full the database is.
func (c *checkup) space(endpoint string, s *clientv3.StatusResponse) {
	quota, assumed := s.DbSizeQuota, ""
	if quota == 0 {
		quota, assumed = 2<<30, " (if the quota is the default)" // older servers do not say
	}
	percent := 100 * s.DbSize / quota
	detail := fmt.Sprintf("the database uses %d%% of its quota%s", percent, assumed)
	if percent >= 80 {
		c.add("space", driver.SeverityWarning, endpoint, detail,
			"compact the history (--auto-compaction-retention) and defragment; at 100% acquisitions fail")
		return
	}
	c.add("space", driver.SeverityOK, endpoint, detail, "")
}

func (c *checkup) alarms() {
	ctx, cancel := c.brief()
	defer cancel()
	list, err := c.b.client.AlarmList(ctx)
	if err != nil {
		c.add("alarms", driver.SeverityUnknown, "", "the alarms cannot be read: "+err.Error(), "")
		return
	}
	for _, a := range list.Alarms {
		switch a.Alarm {
		case pb.AlarmType_NOSPACE:
			c.add("alarms", driver.SeverityCritical, "", fmt.Sprintf("member %x has raised NOSPACE: acquisitions fail", a.MemberID),
				"compact, defragment, and disarm the alarm")
		case pb.AlarmType_CORRUPT:
			c.add("alarms", driver.SeverityCritical, "", fmt.Sprintf("member %x has raised CORRUPT: the members' data differ", a.MemberID),
				"replace the member by a new one")
		default:
		}
	}
	if len(list.Alarms) == 0 {
		c.add("alarms", driver.SeverityOK, "", "no alarm is raised", "")
	}
}

// rights tries what locks need, without leaving anything.
func (c *checkup) rights() {
	ctx, cancel := c.brief()
	defer cancel()
	name := c.b.opts.Prefix + sessionSection + "check"
	_, err := c.b.client.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(name), "=", -1)).
		Then(clientv3.OpPut(name, "")).
		Else(clientv3.OpGet(c.b.opts.Prefix, clientv3.WithRange(after(c.b.opts.Prefix)), clientv3.WithLimit(1))).Commit()
	switch err = c.b.diagnose(classify(c.ctx, err, c.b.opts.Prefix)); {
	case err == nil:
		c.add("rights", driver.SeverityOK, "", "the user can read and write the prefix", "")
	case is(err, ProblemPermission):
		c.add("rights", driver.SeverityCritical, "", err.Error(),
			fmt.Sprintf("etcdctl role grant-permission ROLE --prefix=true readwrite %q", c.b.opts.Prefix))
	default:
		c.add("rights", driver.SeverityCritical, "", err.Error(), "")
	}
}

// longHistory is how many revisions may be kept before it is worth a warning.
const longHistory = 100_000

// history finds out whether the history is compacted now and then.
func (c *checkup) history() {
	ctx, cancel := c.brief()
	defer cancel()
	name := c.b.opts.Prefix + sessionSection + "check"
	resp, err := c.b.client.Get(ctx, name)
	if err == nil && resp.Header.Revision > longHistory {
		_, err = c.b.client.Get(ctx, name, clientv3.WithRev(resp.Header.Revision-longHistory))
	} else if err == nil {
		err = rpctypes.ErrCompacted // there is not that much of it
	}
	c.found = append(c.found, compacted(err))
}

// compacted judges the answer to a question about what was a long time ago.
func compacted(err error) driver.Finding {
	f := driver.Finding{Check: "history"}
	switch {
	case err == nil:
		f.Severity = driver.SeverityWarning
		f.Detail = fmt.Sprintf("the last %d revisions have not been compacted; they use space and slow down lock requests", longHistory)
		f.Fix = "start the members with --auto-compaction-mode=periodic --auto-compaction-retention=5m, or less if the cluster " +
			"has more than 300 revisions a second, or compact in another way"
	case says(err, rpctypes.ErrCompacted):
		f.Detail = "the history is short"
	default:
		f.Severity = driver.SeverityUnknown
		f.Detail = "the history cannot be read: " + err.Error()
	}
	return f
}

// lease finds out the shortest TTL.
func (c *checkup) lease() {
	ctx, cancel := c.brief()
	defer cancel()
	granted, err := c.b.client.Grant(ctx, 1)
	if err != nil {
		c.add("lease", driver.SeverityCritical, "", "cannot create a lease: "+err.Error(), "")
		return
	}
	c.b.revoke(granted.ID)
	c.add("lease", driver.SeverityOK, "", fmt.Sprintf("the shortest TTL is %ds", granted.TTL), "")
}
