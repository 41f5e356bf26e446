package check

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

// permissions tries all commands of the scripts. It returns false if they cannot be
// run at all.
func (c *Checker) permissions(ctx context.Context) bool {
	if c.probeTag == "" {
		c.add(checkPermissions, driver.SeverityUnknown, "no key was found that this node serves", "")
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	refused, err := c.conn.Probe(ctx, c.probeTag)
	if err == nil && c.conn.Replicas > 0 {
		if _, err := c.Command(ctx, "wait", 0, 1); err != nil {
			refused = append(refused, "WAIT: "+reason(err))
		}
	}
	switch {
	case server.ProblemOf(err) == server.ProblemPermission:
		c.add(checkPermissions, driver.SeverityCritical, "user "+c.userName(ctx)+" may not run the scripts: "+reason(err), c.aclFix())
		return false
	case err != nil:
		c.failed(err)
		return false
	case len(refused) > 0:
		c.add(checkPermissions, driver.SeverityCritical,
			"user "+c.userName(ctx)+" may not run all commands of the scripts: "+strings.Join(refused, "; "), c.aclFix())
		return false
	}
	c.ok(checkPermissions, "user %s may run all commands of the scripts", c.userName(ctx))
	return true
}

// channels tests that notifications arrive.
func (c *Checker) channels(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	manager := "check-" + strconv.FormatUint(rand.Uint64(), 36)
	var sent time.Time
	var publishErr error
	delivered := false
	err := c.conn.Listen(ctx, manager, func(e driver.Event) {
		if delivered = e.Kind != driver.EventUp; !delivered {
			sent = time.Now()
			wake := "w 0 0 0 x1 1 a" + server.RecordKey(c.conn.Prefix, "check")
			_, publishErr = c.Command(ctx, "publish", server.Channel(c.conn.Prefix, manager), wake)
		}
		if delivered || publishErr != nil {
			cancel()
		}
	})
	const effect = ": waiters are not notified and must poll, which delays them by up to a quarter of the liveness window"
	switch {
	case delivered:
		c.ok(checkChannels, "a message arrives within %v", rounded(time.Since(sent)))
	case publishErr != nil:
		c.add(checkChannels, driver.SeverityWarning, "nothing can be published ("+reason(publishErr)+")"+effect, c.aclFix())
	case ctx.Err() != nil:
		c.add(checkChannels, driver.SeverityWarning, "the subscription fails (a message did not arrive in time)"+effect, "")
	case server.ProblemOf(err) == server.ProblemPermission:
		c.add(checkChannels, driver.SeverityWarning, "the subscription fails ("+reason(err)+")"+effect, c.aclFix())
	default:
		c.add(checkChannels, driver.SeverityWarning, "the subscription fails ("+reason(err)+")"+effect, "")
	}
}

func (c *Checker) user() string { return cmp.Or(c.options.Username, "default") }

// Allow returns the command that adds ACL rules to the client's user.
func (c *Checker) Allow(rules string) string { return "ACL SETUSER " + c.user() + " " + rules }

// userName is the name by which the server knows us.
func (c *Checker) userName(ctx context.Context) string {
	if reply, err := c.Command(ctx, "acl", "whoami"); err == nil {
		return fmt.Sprint(reply)
	}
	return c.user()
}

// aclCommands are the commands of the scripts, the backend, the client and the checks.
var aclCommands = []string{
	"eval", "evalsha", "time", "hget", "hmget", "hset", "hdel", "pexpire", "pttl", "del", "exists",
	"zadd", "zcard", "zrange", "zrangebyscore", "zrank", "zrem", "zremrangebyrank", "zscore",
	"publish", "subscribe", "ping", "scan", "info", "config|get", "client|info", "acl|whoami",
}

// aclFix returns the command that creates a user with all needed permissions.
func (c *Checker) aclFix() string {
	commands := slices.Clone(aclCommands)
	if c.conn.Replicas > 0 {
		commands = append(commands, "wait")
	}
	if c.conn.Pause > 0 {
		commands = append(commands, "client|list")
	}
	if c.conn.Pause > 0 && c.inCluster {
		commands = append(commands, "cluster|nodes")
	}
	if c.conn.QuorumNode {
		commands = append(commands, "get", "set", "lastsave")
	}
	if c.inCluster {
		commands = append(commands, "command", "asking", "readonly", "cluster|info", "cluster|slots")
	}
	if c.options.DB != 0 {
		commands = append(commands, "select")
	}
	prefix := server.EscapeGlob(c.conn.Prefix)
	return "give locks a user of their own, on every server: ACL SETUSER dlm reset resetchannels on >PASSWORD " +
		aclWord("~"+prefix+"*") + " " + aclWord("&"+prefix+"!*") + " +" + strings.Join(commands, " +")
}

// aclWord quotes an argument for redis-cli.
func aclWord(s string) string {
	if strings.ContainsAny(s, " '\"\\") || strings.ContainsFunc(s, func(r rune) bool { return r < ' ' }) {
		return strconv.Quote(s)
	}
	return s
}
