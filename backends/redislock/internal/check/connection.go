package check

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

// connection reads the server's clock and INFO. It returns false if the server is unusable.
func (c *Checker) connection(ctx context.Context) bool {
	tlsCtx, cancelTLS := context.WithTimeout(ctx, stepTimeout)
	defer cancelTLS()
	clock, clockErr := c.readClock(ctx)
	if clockErr != nil && server.ProblemOf(server.Classify(clockErr)) != server.ProblemPermission {
		if !c.detectTLSMismatch(tlsCtx, clockErr) {
			c.failed(clockErr)
		}
		return false
	}
	infoCtx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	var err error
	if c.Info, err = c.conn.Info(infoCtx); err != nil {
		c.failed(err)
		return false
	}
	if c.Server == "" {
		c.Server = c.address(ctx)
	}
	if clock.server = c.Server; clockErr == nil {
		c.clocks = append(c.clocks, clock)
	}
	transport := "without TLS"
	if c.options.TLSConfig != nil {
		transport = "over TLS"
	}
	c.ok(checkConnection, "responds within %v, %s", rounded(2*clock.margin), transport)
	if c.conn.UsesMainPool() {
		c.add(checkConnection, driver.SeverityWarning,
			"PipelinePoolSize is negative, so blocking commands of the application can delay renewals until locks expire", server.FixPool)
	}
	return true
}

// failed adds the finding for an unusable server.
func (c *Checker) failed(err error) {
	err = server.Classify(err)
	problem, cause := server.ProblemOf(err), reason(err)
	text, refused := server.ErrorText(err)
	hint := ""
	if c.conn.UsesSentinel() {
		hint = "; check that the sentinels are running and know the primary's name"
	}
	switch {
	case strings.Contains(text, "cluster support disabled"):
		c.add(checkCluster, driver.SeverityCritical, "a cluster client is used, but the server is not in cluster mode",
			"use redis.NewClient, or redis:// in a URL")
	case problem == server.ProblemAuth:
		c.add(checkAuth, driver.SeverityCritical, "authentication failed: "+cause,
			"set a valid user name and password (ACL LIST), or only the password if the server uses requirepass")
	case problem == server.ProblemTLS:
		c.add(checkTLS, driver.SeverityCritical, "client and server do not agree on TLS: "+cause, fixTLS)
	case problem == server.ProblemNotRedis:
		c.add(checkProduct, driver.SeverityCritical, "the server is not Redis, or lacks a required command: "+cause,
			"check host and port; locks need Redis "+server.MinVersion+" or later, or Valkey")
	case problem == server.ProblemDatabase:
		c.add(checkDatabase, driver.SeverityCritical, "the server has no such database: "+cause,
			"use database 0, or raise databases in redis.conf")
	case problem == server.ProblemPermission:
		c.add(checkPermissions, driver.SeverityCritical, "permission denied: "+cause, c.aclFix())
	case refused && strings.HasPrefix(text, "DENIED"):
		c.add(checkConnection, driver.SeverityCritical, "the server is in protected mode and accepts only local connections",
			"set a password (CONFIG SET requirepass), or protected-mode no in redis.conf where the network is safe")
	case refused:
		c.add(checkConnection, driver.SeverityCritical, "the server refuses requests: "+cause,
			"see the server's log; if it is starting or busy, try again")
	case errors.Is(err, server.ErrNoResponse), server.IsTimeout(err):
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

// detectTLSMismatch tries the opposite TLS setting, because either mistake only shows as
// a closed or silent connection. It sends no credentials.
func (c *Checker) detectTLSMismatch(ctx context.Context, err error) bool {
	if _, refused := server.ErrorText(err); refused || c.conn.Addr() == "" || server.NotConnected(err) && !server.IsTimeout(err) {
		return false
	}
	o := c.options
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
	response := make([]byte, 1)
	if _, err := conn.Write([]byte("PING\r\n")); err != nil {
		return false
	}
	if _, err := conn.Read(response); err != nil || response[0] != '+' && response[0] != '-' {
		return false
	}
	c.add(checkTLS, driver.SeverityCritical, "the client speaks TLS, and the server's port does not", fixTLS)
	return true
}

// reason returns the cause of an error without our prefixes.
func reason(err error) string {
	if e, ok := errors.AsType[*server.Error](err); ok && e.Err != nil {
		err = e.Err
	}
	s := err.Error()
	for _, prefix := range []string{driver.ErrNotApplied.Error() + ": ", driver.ErrInvalid.Error() + ": ", "redislock: ", "redis: "} {
		s = strings.TrimPrefix(s, prefix)
	}
	// The server's text may contain control characters.
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return ' '
		}
		return r
	}, s)
}

// address asks the server for the address at which it was reached.
func (c *Checker) address(ctx context.Context) string {
	if reply, err := c.Command(ctx, "client", "info"); err == nil {
		for field := range strings.FieldsSeq(fmt.Sprint(reply)) {
			if addr, ok := strings.CutPrefix(field, "laddr="); ok {
				return addr
			}
		}
	}
	return ""
}
