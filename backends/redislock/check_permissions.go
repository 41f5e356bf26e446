package redislock

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// rights tries all commands of the scripts. It returns false if they cannot be
// run at all.
func (c *check) rights(ctx context.Context) bool {
	if c.tag == "" {
		c.add(checkRights, driver.SeverityUnknown, "no key was found that this node serves", "")
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	refused, err := probe(ctx, c.calls, c.opts.Prefix, c.tag, c.quorum)
	if err == nil && c.opts.Replicas > 0 {
		if _, err := c.ask(ctx, "wait", 0, 1); err != nil {
			refused = append(refused, "WAIT: "+reason(err))
		}
	}
	switch {
	case is(err, ProblemPermission):
		c.add(checkRights, driver.SeverityCritical, "user "+c.userName(ctx)+" may not run the scripts: "+reason(err), c.aclFix())
		return false
	case err != nil:
		c.failed(err)
		return false
	case len(refused) > 0:
		c.add(checkRights, driver.SeverityCritical,
			"user "+c.userName(ctx)+" may not run all commands of the scripts: "+strings.Join(refused, "; "), c.aclFix())
		return false
	}
	c.ok(checkRights, "user %s may run all commands of the scripts", c.userName(ctx))
	return true
}

// channels tries whether news arrive.
func (c *check) channels(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	manager := "check-" + strconv.FormatUint(rand.Uint64(), 36)
	up, heard, ended := make(chan struct{}, 1), make(chan struct{}, 1), make(chan error, 1)
	go func() {
		ended <- listen(ctx, nil, c.client, c.opts.Prefix, manager, func(e driver.Event) {
			news := heard
			if e.Kind == driver.EventUp {
				news = up
			}
			select {
			case news <- struct{}{}:
			default:
			}
		})
	}()
	defer func() {
		cancel()
		<-ended
	}()
	const effect = ": waiters are not notified and must poll, which delays them by up to a quarter of the liveness window"
	silent := func(err error) {
		ended <- nil
		fix := ""
		if err = classify(err); is(err, ProblemPermission) {
			fix = c.aclFix()
		}
		c.add(checkChannels, driver.SeverityWarning, "the subscription fails ("+reason(err)+")"+effect, fix)
	}
	select {
	case <-up:
	case err := <-ended:
		silent(err)
		return
	}
	began := time.Now()
	message := "w 0 0 0 x1 1 a" + recordKey(c.opts.Prefix, "check")
	if _, err := c.ask(ctx, "publish", channel(c.opts.Prefix, manager), message); err != nil {
		c.add(checkChannels, driver.SeverityWarning, "nothing can be published ("+reason(err)+")"+effect, c.aclFix())
		return
	}
	select {
	case <-heard:
		c.ok(checkChannels, "a message arrives within %v", short(time.Since(began)))
	case err := <-ended:
		if ctx.Err() != nil {
			err = errors.New("a message did not arrive in time")
		}
		silent(err)
	}
}

// user is the name that the client gives.
func (c *check) user() string {
	if single, ok := asSingle(c.client); ok && single.Options().Username != "" {
		return single.Options().Username
	}
	return "default"
}

// userName is the name by which the server knows us.
func (c *check) userName(ctx context.Context) string {
	if reply, err := c.ask(ctx, "acl", "whoami"); err == nil {
		return fmt.Sprint(reply)
	}
	return c.user()
}

// aclCommands are what a user needs who may do nothing else: the commands of the
// scripts, those of this package and of the client, and what a check asks.
var aclCommands = []string{
	"eval", "evalsha", "time", "hget", "hmget", "hset", "hdel", "pexpire", "pttl",
	"zadd", "zcard", "zrange", "zrangebyscore", "zrank", "zrem", "zremrangebyrank", "zscore",
	"publish", "subscribe", "ping", "scan", "info", "config|get", "client|info", "acl|whoami",
}

// aclFix is a line that makes a user with the rights for all of this.
func (c *check) aclFix() string {
	commands := slices.Clone(aclCommands)
	if c.opts.Replicas > 0 {
		commands = append(commands, "wait")
	}
	if c.quorum {
		commands = append(commands, "get", "set", "lastsave")
	}
	_, cluster := asCluster(c.client)
	if cluster || c.nodes {
		commands = append(commands, "command", "asking", "readonly", "cluster|info", "cluster|slots")
	}
	if single, ok := asSingle(c.client); ok && single.Options().DB != 0 {
		commands = append(commands, "select")
	}
	prefix := globEscaper.Replace(c.opts.Prefix)
	return "give locks a user of their own, on every server: ACL SETUSER dlm reset resetchannels on >PASSWORD " +
		aclWord("~"+prefix+"*") + " " + aclWord("&"+prefix+"!*") + " +" + strings.Join(commands, " +")
}

// aclWord is a word as redis-cli takes it.
func aclWord(s string) string {
	if strings.ContainsAny(s, " '\"\\") || strings.ContainsFunc(s, func(r rune) bool { return r < ' ' }) {
		return strconv.Quote(s)
	}
	return s
}
