// Package check finds server settings that are unsafe for locks.
package check

import (
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

const (
	commandTimeout = 3 * time.Second
	// stepTimeout limits a step of several commands: the first contact with a server
	// including the TLS test, or the check of a replica.
	stepTimeout = 4 * time.Second
)

// The values of [driver.Finding.Check].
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
	checkFlush       = "flush"
	checkReplicas    = "replicas"
	checkClock       = "clock"
	checkPermissions = "rights"
	checkChannels    = "channels"
	checkCluster     = "cluster"
	checkFailover    = "failover"
	checkTopology    = "topology"
)

// Checker checks one server and its replicas.
type Checker struct {
	doctor.Report
	// Info is nil if the server is unusable, and empty if INFO is denied.
	Info server.Info

	conn         *server.Conn
	options      *redis.Options // empty if the client's are unknown
	inCluster    bool           // the application uses a cluster client
	probeTag     string
	configDenied bool
	clocks       []clockReading // the server's, then its replicas'
}

// New returns a checker for the server of conn.
func New(conn *server.Conn) *Checker {
	c := &Checker{conn: conn, options: &redis.Options{}, inCluster: conn.Cluster != nil, probeTag: server.ProbeTag}
	c.Server = conn.Addr()
	if conn.Single != nil {
		c.options = conn.Single.Options()
	}
	return c
}

// Deployment checks a server, or all primaries of a cluster.
func Deployment(ctx context.Context, conn *server.Conn) []driver.Finding {
	c := New(conn)
	if conn.Cluster != nil {
		return c.checkPrimaries(ctx)
	}
	c.Run(ctx)
	return Merge(c)
}

// Merge returns the findings of finished checks, and compares the servers' clocks.
func Merge(checks ...*Checker) []driver.Finding {
	var all Checker
	all.include(checks)
	all.compareClocks()
	return all.Findings
}

// Finish discards the findings of a cancelled check. A deadline only means a slow server.
func Finish(ctx context.Context, findings []driver.Finding) ([]driver.Finding, error) {
	if err := ctx.Err(); errors.Is(err, context.Canceled) {
		return nil, err
	}
	return findings, nil
}

// Run runs all checks.
func (c *Checker) Run(ctx context.Context) {
	if !c.connection(ctx) {
		return
	}
	c.version()
	if !c.role() {
		return
	}
	c.eviction(ctx)
	c.memory()
	c.persistence(ctx)
	c.replication(ctx)
	if c.cluster(ctx) && c.permissions(ctx) {
		c.topology(ctx)
		c.channels(ctx)
		c.flushes(ctx)
	}
	if len(c.clocks) > 0 {
		c.Clock(ctx, c.readTime)
	}
	c.replicas(ctx)
}

// Command sends one command with a timeout.
func (c *Checker) Command(ctx context.Context, args ...any) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	return c.conn.Command(ctx, args...)
}

func (c *Checker) include(checks []*Checker) {
	for _, other := range checks {
		c.Findings = append(c.Findings, other.Findings...)
		c.clocks = append(c.clocks, other.clocks...)
	}
}

func (c *Checker) add(name string, severity driver.Severity, detail, fix string) {
	c.Addf(name, severity, fix, "%s", detail)
}

func (c *Checker) ok(name, format string, args ...any) {
	c.Addf(name, driver.SeverityOK, "", format, args...)
}
