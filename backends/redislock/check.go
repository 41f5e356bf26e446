package redislock

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
)

const (
	// askPatience is how long a server may take to answer a question of a
	// check, and replicaPatience the same for replicas, whose addresses may be
	// of no use here.
	askPatience     = 3 * time.Second
	replicaPatience = time.Second
	// clockTolerance is by how much the clocks of servers may differ.
	clockTolerance = 500 * time.Millisecond
	// memoryTight is the used share of the allowed memory that is too much.
	memoryTight = 0.9
)

// What a check looks at, see [driver.Finding].
const (
	checkConnection  = "connection"
	checkAuth        = "authentication"
	checkTLS         = "TLS"
	checkProduct     = "product"
	checkDatabase    = "database"
	checkVersion     = "version"
	checkRole        = "role"
	checkEviction    = "eviction"
	checkMemory      = "memory"
	checkPersistence = "persistence"
	checkReplicas    = "replicas"
	checkClock       = "clock"
	checkRights      = "rights"
	checkChannels    = "channels"
	checkCluster     = "cluster"
)

// Check implements [driver.Checker]. In a cluster it looks at all primaries. It
// needs no rights beyond those that locks need; what it may not ask (INFO,
// CONFIG GET) is [driver.SeverityUnknown].
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if b.ended.Load() {
		return nil, driver.ErrClosed
	}
	findings := checkServer(ctx, b.client, "", &b.opts)
	// A deadline that has passed is a server that was too slow.
	if err := ctx.Err(); errors.Is(err, context.Canceled) {
		return nil, err
	}
	return findings, nil
}

// checkServer checks what a client leads to: a server, or the primaries of a
// cluster. An empty name means that findings name the server's address.
func checkServer(ctx context.Context, client redis.UniversalClient, name string, opts *Options) []driver.Finding {
	if cluster, ok := asCluster(client); ok {
		return checkNodes(ctx, cluster, name, opts)
	}
	c := newCheck(client, name, opts)
	c.run(ctx)
	return append(c.findings, compareClocks(name, c.clocks)...)
}

// checkNodes checks the primaries of a cluster, side by side.
func checkNodes(ctx context.Context, cluster *redis.ClusterClient, name string, opts *Options) []driver.Finding {
	nodes, err := primaries(ctx, cluster)
	if err != nil {
		c := newCheck(cluster, name, opts)
		if says, ok := serverSays(err); ok && strings.Contains(says, "cluster support disabled") {
			c.add(checkCluster, driver.SeverityCritical, "a cluster client is used, but the server is not in cluster mode",
				"use redis.NewClient, or redis:// in a URL")
		} else {
			c.failed(err)
		}
		return c.findings
	}
	tags := nodeTags(ctx, cluster, nodes)
	checks := make([]*check, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		c := newCheck(node, "", opts)
		if name != "" {
			c.server = name + " " + c.server
		}
		c.nodes, c.tag = true, tags[node]
		checks[i] = c
		wg.Go(func() { c.run(ctx) })
	}
	wg.Wait()
	slices.SortFunc(checks, func(a, b *check) int { return strings.Compare(a.server, b.server) })
	var findings []driver.Finding
	var clocks []clockReading
	for _, c := range checks {
		findings = append(findings, c.findings...)
		clocks = append(clocks, c.clocks...)
	}
	return append(findings, compareClocks(name, clocks)...)
}

// primaries returns the clients of a cluster's primaries.
func primaries(ctx context.Context, cluster *redis.ClusterClient) ([]*redis.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	var mu sync.Mutex
	var nodes []*redis.Client
	err := await(ctx, func() error {
		return cluster.ForEachMaster(ctx, func(_ context.Context, node *redis.Client) error {
			mu.Lock()
			defer mu.Unlock()
			nodes = append(nodes, node)
			return nil
		})
	})
	if err != nil {
		return nil, err // the other goroutine may still be busy
	}
	if len(nodes) == 0 {
		return nil, errors.New("the cluster has no primary that serves a slot")
	}
	return nodes, nil
}

// nodeTags finds for each primary a text between braces whose slot it serves.
// As with the probe's, no lock has such a record.
func nodeTags(ctx context.Context, cluster *redis.ClusterClient, nodes []*redis.Client) map[*redis.Client]string {
	tags := make(map[*redis.Client]string)
	for i := 0; i < 8*slots && len(tags) < len(nodes) && ctx.Err() == nil; i++ {
		tag := "%:" + strconv.Itoa(i)
		node, err := cluster.MasterForKey(ctx, "{"+tag+"}")
		if err == nil && tags[node] == "" && slices.Contains(nodes, node) {
			tags[node] = tag
		}
	}
	return tags
}

// check is the check of one server.
type check struct {
	client redis.UniversalClient
	calls  *dispatcher
	server string
	opts   *Options
	nodes  bool   // the client is that of a node of a cluster
	quorum bool   // the client is that of a node of a quorum
	tag    string // between the braces of the probe's keys

	info     serverInfo
	told     bool // INFO was answered
	noConfig bool // CONFIG GET was refused
	findings []driver.Finding
	clocks   []clockReading
}

func newCheck(client redis.UniversalClient, name string, opts *Options) *check {
	c := &check{client: client, calls: newDispatcher(client, 0, 0), server: name, opts: opts, tag: probeTag}
	if single, ok := asSingle(client); ok && name == "" && !isFailover(single) {
		c.server = single.Options().Addr
	}
	return c
}

// isFailover says that a client finds its server through Sentinel.
func isFailover(client *redis.Client) bool { return client.Options().Addr == "FailoverClient" }

func (c *check) add(name string, severity driver.Severity, detail, fix string) {
	c.findings = append(c.findings, driver.Finding{
		Check: name, Severity: severity, Server: c.server, Detail: detail, Fix: fix,
	})
}

func (c *check) ok(name, format string, args ...any) {
	c.add(name, driver.SeverityOK, fmt.Sprintf(format, args...), "")
}

// ask sends a command.
func (c *check) ask(ctx context.Context, args ...any) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	cmd := newCommand(ctx, args...)
	if err := c.calls.process(ctx, cmd); err != nil {
		return nil, err
	}
	return cmd.Val(), nil
}

func (c *check) run(ctx context.Context) {
	began := time.Now()
	_, err := c.ask(ctx, "time")
	if err != nil && !is(classify(err), ProblemPermission) {
		if c.mistakesTLS(ctx, err) {
			return
		}
		c.failed(err)
		return
	}
	took := time.Since(began)
	if err == nil {
		if r, err := readClock(ctx, c); err == nil {
			c.clocks = append(c.clocks, r)
			took = 2 * r.within
		}
	}
	infoCtx, cancel := context.WithTimeout(ctx, askPatience)
	c.info, err = c.calls.info(infoCtx)
	cancel()
	if err != nil {
		c.failed(err)
		return
	}
	c.told = len(c.info) > 0
	if c.server == "" {
		c.server = c.address(ctx)
	}
	for i := range c.clocks {
		c.clocks[i].server = c.server
	}
	how := "without TLS"
	if c.encrypted() {
		how = "over TLS"
	}
	c.ok(checkConnection, "responds within %v, %s", short(took), how)
	if sharesMainPool(c.client) {
		c.add(checkConnection, driver.SeverityWarning,
			"PipelinePoolSize is negative, so blocking commands of the application can delay renewals until locks expire", fixPool)
	}
	c.version()
	if !c.role() {
		return
	}
	c.eviction(ctx)
	c.memory()
	c.persistence(ctx)
	c.replicas(ctx)
	if c.cluster(ctx) && c.rights(ctx) {
		c.channels(ctx)
	}
	for _, r := range c.clocks[:min(1, len(c.clocks))] {
		c.ok(checkClock, "%s this machine's clock (±%v); locks do not depend on that", ahead(r.offset), short(r.within))
	}
	c.followers(ctx)
}

// failed adds the finding for a server that does not serve us.
func (c *check) failed(err error) {
	err = classify(err)
	var problem Problem
	if e, ok := errors.AsType[*ServerError](err); ok {
		problem = e.Problem
	}
	says, spoke := serverSays(err)
	cause := reason(err)
	hint := ""
	if single, ok := asSingle(c.client); ok && isFailover(single) {
		hint = "; check that the sentinels are running and know the primary's name"
	}
	switch {
	case problem == ProblemAuth:
		c.add(checkAuth, driver.SeverityCritical, "authentication failed: "+cause,
			"set a valid user name and password (ACL LIST), or only the password if the server uses requirepass")
	case problem == ProblemTLS:
		c.add(checkTLS, driver.SeverityCritical, "client and server do not agree on TLS: "+cause, fixTLS)
	case problem == ProblemNotRedis:
		c.add(checkProduct, driver.SeverityCritical, "the server is not Redis, or lacks a required command: "+cause,
			"check host and port; locks need Redis "+oldest+" or later, or Valkey")
	case problem == ProblemDatabase:
		c.add(checkDatabase, driver.SeverityCritical, "the server has no such database: "+cause,
			"use database 0, or raise databases in redis.conf")
	case problem == ProblemPermission:
		c.add(checkRights, driver.SeverityCritical, "permission denied: "+cause, c.aclFix())
	case spoke && strings.HasPrefix(says, "DENIED"):
		c.add(checkConnection, driver.SeverityCritical, "the server is in protected mode and accepts only local connections",
			"set a password (CONFIG SET requirepass), or protected-mode no in redis.conf where the network is safe")
	case spoke:
		c.add(checkConnection, driver.SeverityCritical, "the server refuses requests: "+cause,
			"see the server's log; if it is starting or busy, try again")
	case errors.Is(err, errNoReply), isTimeout(err):
		c.add(checkConnection, driver.SeverityCritical, "timed out: "+cause,
			"check that the server is running and that no firewall blocks it"+hint)
	case errors.Is(err, io.EOF), strings.Contains(err.Error(), "connection reset"):
		c.add(checkConnection, driver.SeverityCritical, "the server closes the connection immediately: "+cause,
			"check host and port, and see the server's log")
	default:
		c.add(checkConnection, driver.SeverityCritical, "the server cannot be reached: "+cause,
			"check that the server runs and that host and port are right"+hint)
	}
}

const fixTLS = "set TLSConfig (rediss:// in a URL) if and only if the server's port is a tls-port, " +
	"and trust the CA that signed its certificate"

// mistakesTLS tries whether it would work with TLS where the client uses none,
// or without, and adds a finding if so. Either mistake shows as a connection
// that ends or is silent. Nothing secret is sent.
func (c *check) mistakesTLS(ctx context.Context, err error) bool {
	single, ok := asSingle(c.client)
	if _, spoke := serverSays(err); !ok || spoke || isFailover(single) || notConnected(err) && !isTimeout(err) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, replicaPatience)
	defer cancel()
	o := single.Options()
	conn, err := new(net.Dialer).DialContext(ctx, o.Network, o.Addr)
	if err != nil {
		return false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if o.TLSConfig == nil {
		if err := tls.Client(conn, &tls.Config{InsecureSkipVerify: true}).HandshakeContext(ctx); err != nil {
			return false
		}
		c.add(checkTLS, driver.SeverityCritical, "the server's port speaks TLS, and the client does not", fixTLS)
		return true
	}
	answer := make([]byte, 1)
	if _, err := conn.Write([]byte("PING\r\n")); err != nil {
		return false
	}
	if _, err := conn.Read(answer); err != nil || answer[0] != '+' && answer[0] != '-' {
		return false
	}
	c.add(checkTLS, driver.SeverityCritical, "the client speaks TLS, and the server's port does not", fixTLS)
	return true
}

// reason is the innermost text of an error that still says all.
func reason(err error) string {
	if e, ok := errors.AsType[*ServerError](err); ok && e.Err != nil {
		err = e.Err
	}
	s := err.Error()
	for _, prefix := range []string{driver.ErrNotApplied.Error() + ": ", driver.ErrInvalid.Error() + ": ", "redislock: ", "redis: "} {
		s = strings.TrimPrefix(s, prefix)
	}
	// The server's text is not ours to trust.
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return ' '
		}
		return r
	}, s)
}

func isTimeout(err error) bool {
	timeout, ok := errors.AsType[net.Error](err)
	return ok && timeout.Timeout()
}

func (c *check) encrypted() bool {
	single, ok := asSingle(c.client)
	return ok && single.Options().TLSConfig != nil
}

// address asks the server for the address at which it was reached.
func (c *check) address(ctx context.Context) string {
	if reply, err := c.ask(ctx, "client", "info"); err == nil {
		for field := range strings.FieldsSeq(fmt.Sprint(reply)) {
			if addr, ok := strings.CutPrefix(field, "laddr="); ok {
				return addr
			}
		}
	}
	return ""
}
