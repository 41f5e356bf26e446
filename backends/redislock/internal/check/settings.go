package check

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

// memoryTight is the fraction of maxmemory at which the check warns.
const memoryTight = 0.9

// config returns a setting, or false if it is missing or CONFIG GET is denied.
func (c *Checker) config(ctx context.Context, name string) (string, bool) {
	if c.configDenied {
		return "", false
	}
	reply, err := c.Command(ctx, "config", "get", name)
	if err != nil {
		c.configDenied = true
		return "", false
	}
	switch r := reply.(type) {
	case map[any]any:
		v, ok := r[name].(string)
		return v, ok
	case []any:
		if len(r) == 2 {
			v, ok := r[1].(string)
			return v, ok
		}
	}
	return "", false
}

func (c *Checker) version() {
	v, product := c.Info["redis_version"], "Redis"
	if own := c.Info["valkey_version"]; own != "" {
		product, v = "Valkey", own
	}
	switch {
	case v == "" && len(c.Info) > 0:
		c.add(checkVersion, driver.SeverityUnknown, "the server does not report its version", "")
	case v == "":
		c.add(checkVersion, driver.SeverityUnknown, "the version is unknown: INFO is refused", c.Allow("+info"))
	case product == "Redis" && doctor.Older(v, server.MinVersion):
		c.add(checkVersion, driver.SeverityCritical, fmt.Sprintf("Redis %s, must be %s or later", v, server.MinVersion),
			"update the server to Redis "+server.MinVersion+" or later, or to Valkey")
	default:
		c.ok(checkVersion, "%s %s", product, v)
	}
}

// role returns false for a replica, of which nothing else matters.
func (c *Checker) role() bool {
	switch c.Info["role"] {
	case "":
		c.add(checkRole, driver.SeverityUnknown, "the role is unknown: INFO is refused",
			c.Allow("+info"))
	case "slave":
		primary := net.JoinHostPort(c.Info["master_host"], c.Info["master_port"])
		detail := "a replica of " + primary + ": locks cannot be taken here"
		if c.Info["slave_read_only"] == "0" {
			detail = "a replica of " + primary + " that takes writes: it would grant locks that others do not see, and forget them"
		}
		c.add(checkRole, driver.SeverityCritical, detail,
			"use the address of the primary, "+primary+", or let Sentinel name it (redis.NewFailoverClient, redis+sentinel:// in a URL)")
		return false
	default:
		c.ok(checkRole, "a primary")
	}
	return true
}

func (c *Checker) eviction(ctx context.Context) {
	policy := c.Info["maxmemory_policy"]
	if policy == "" {
		policy, _ = c.config(ctx, "maxmemory-policy")
	}
	limit, known := c.Info.Int("maxmemory")
	if !known {
		text, _ := c.config(ctx, "maxmemory")
		n, err := strconv.ParseInt(text, 10, 64)
		limit, known = n, err == nil
	}
	c.add(evictionFinding(policy, limit, known))
}

// evictionFinding is what a policy means for locks, as arguments of add.
func evictionFinding(policy string, limit int64, known bool) (name string, severity driver.Severity, detail, fix string) {
	const remedy = "CONFIG SET maxmemory-policy noeviction, and maxmemory-policy noeviction in redis.conf; " +
		"if a cache shares the server and needs eviction, give locks a server of their own"
	var why string
	switch {
	case policy == "":
		return checkEviction, driver.SeverityUnknown, "the eviction policy is unknown: INFO and CONFIG GET are refused",
			"make sure that maxmemory-policy is noeviction, or allow INFO"
	case policy == "noeviction":
		return checkEviction, driver.SeverityOK, "maxmemory-policy is noeviction", ""
	case strings.HasPrefix(policy, "volatile"):
		why = "maxmemory-policy is " + policy + ", and all locks have a time to live: "
	default:
		why = "maxmemory-policy is " + policy + ": "
	}
	if known && limit == 0 {
		return checkEviction, driver.SeverityWarning, why + "nothing is evicted only because maxmemory is 0", remedy
	}
	size := "used up"
	if known {
		size = "full (" + bytesText(limit) + ")"
	}
	return checkEviction, driver.SeverityCritical, why + "when memory is " + size + ", locks that are held are deleted", remedy
}

func (c *Checker) memory() {
	used, known := c.Info.Int("used_memory")
	limit, limited := c.Info.Int("maxmemory")
	if !known || !limited {
		c.add(checkMemory, driver.SeverityUnknown, "memory usage is unknown: INFO is refused or incomplete", "")
		return
	}
	share := float64(used) / float64(limit)
	detail := fmt.Sprintf("%s of %s are used (%.0f %%)", bytesText(used), bytesText(limit), 100*share)
	const fix = "raise maxmemory (CONFIG SET maxmemory, and redis.conf), or find out what fills the server (redis-cli --bigkeys)"
	switch {
	case limit == 0:
		c.ok(checkMemory, "%s are used, maxmemory is 0", bytesText(used))
	case share >= 1:
		c.add(checkMemory, driver.SeverityCritical, detail+": no new lock is granted; held locks can still be renewed", fix)
	case share >= memoryTight:
		c.add(checkMemory, driver.SeverityWarning, detail+": at 100 %, no new lock is granted", fix)
	default:
		c.ok(checkMemory, "%s", detail)
	}
}

func (c *Checker) persistence(ctx context.Context) {
	if c.Info["aof_enabled"] == "" {
		c.add(checkPersistence, driver.SeverityUnknown, "the persistence settings are unknown: INFO is refused or incomplete", "")
		return
	}
	const keep = "CONFIG SET appendonly yes, and appendonly yes in redis.conf"
	points, pointsKnown := c.config(ctx, "save")
	if c.Info["aof_enabled"] != "0" {
		c.appendOnly(ctx)
	} else if pointsKnown && points == "" {
		c.add(checkPersistence, driver.SeverityWarning,
			"persistence is off: a restart loses all locks, and grants them again while their holders still work", keep)
	} else {
		c.add(checkPersistence, driver.SeverityWarning,
			"AOF is off: a crash loses the locks granted since the last snapshot (RDB), and grants them again while their holders still work", keep)
	}
	if c.Info["aof_last_write_status"] == "err" {
		c.add(checkPersistence, driver.SeverityCritical, "the last write to the AOF failed: the server refuses all locks (MISCONF)",
			"free disk space on the server, and see its log")
	}
	if c.Info["rdb_last_bgsave_status"] != "err" || pointsKnown && points == "" {
		return
	}
	severity, effect := driver.SeverityCritical, "the server refuses all locks (MISCONF)"
	switch stop, ok := c.config(ctx, "stop-writes-on-bgsave-error"); {
	case !ok:
		effect = "unless stop-writes-on-bgsave-error is no, " + effect
	case stop == "no":
		severity, effect = driver.SeverityWarning, "a restart loses all locks since the last good one"
	}
	c.add(checkPersistence, severity, "the last snapshot (RDB) failed: "+effect,
		"see the server's log, fix the cause (often a full disk or directory permissions), then BGSAVE")
}

func (c *Checker) appendOnly(ctx context.Context) {
	sync, ok := c.config(ctx, "appendfsync")
	switch {
	case !ok:
		c.add(checkPersistence, driver.SeverityUnknown,
			"AOF is on; appendfsync is unknown: CONFIG GET is refused", "")
	case sync == "always":
		c.ok(checkPersistence, "AOF is on and synced before each response (appendfsync always)")
	case sync == "everysec":
		c.ok(checkPersistence, "AOF is on, with appendfsync everysec: a restart loses nothing, "+
			"a machine crash loses the last one or two seconds")
	default:
		c.add(checkPersistence, driver.SeverityWarning,
			"AOF is on, with appendfsync "+sync+": a machine crash loses about the last 30 seconds",
			"CONFIG SET appendfsync everysec (or always), and the same in redis.conf")
	}
}

func bytesText(n int64) string {
	f, unit := float64(n), "B"
	for _, u := range []string{"KiB", "MiB", "GiB", "TiB"} {
		if f < 1024 {
			break
		}
		f, unit = f/1024, u
	}
	return strconv.FormatFloat(f, 'g', 4, 64) + " " + unit
}
