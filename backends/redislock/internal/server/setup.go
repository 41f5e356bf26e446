package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

const (
	// MinVersion is the oldest supported version of Redis.
	MinVersion = "6.2"
	// ProbeTag is the hash tag of the keys that test permissions. No lock has it,
	// because a key's % is escaped.
	ProbeTag = "%"
)

// Verify tests the server's version and role, and the user's permissions.
func (c *Conn) Verify(ctx context.Context) (Info, error) {
	if c.Cluster != nil {
		return c.verifyAnyPrimary(ctx)
	}
	c.expectSlowLogin()
	return c.verify(ctx, c, ProbeTag)
}

// verify tests one server, which serves the hash tag.
func (c *Conn) verify(ctx context.Context, node *Conn, tag string) (Info, error) {
	info, err := node.Info(ctx)
	if err != nil {
		return nil, err
	}
	if v := info["redis_version"]; v != "" && doctor.Older(v, MinVersion) {
		return nil, Permanent(ProblemTooOld, nil, fmt.Sprintf("Redis %s, must be %s or later", v, MinVersion))
	}
	if info["role"] == "slave" {
		c.closeIdle(ctx) // the address may lead to a primary by now
		c.reloadSlots()
		return nil, &Error{Problem: ProblemReplica, Detail: "a replica of " + info["master_host"] + ":" + info["master_port"]}
	}
	if err := c.findDatabase(ctx, info); err != nil {
		return nil, err
	}
	denied, err := c.Probe(ctx, tag)
	if len(denied) > 0 {
		return nil, Permanent(ProblemPermission, nil, strings.Join(denied, "; "))
	}
	return info, err
}

// Probe tries every command of the scripts on keys with a hash tag, and returns the denials.
func (c *Conn) Probe(ctx context.Context, tag string) (denied []string, err error) {
	record := c.Prefix + "{" + tag + "}"
	keys := []string{record, record + QueueSuffix, record + HoldersSuffix, record + cancelledSuffix}
	if c.QuorumNode {
		keys = append(keys, record+":n")
	}
	reply, err := c.Do(ctx, Call{Script: probeScript, Keys: keys, Args: []any{Channel(c.Prefix, "probe")}})
	for err == nil && reply.IsList && reply.Len() > 0 {
		text := strings.Replace(reply.Text(), ": ERR ", ": ", 1)
		// Servers word a denied command in many ways, so every error counts unless it is
		// known to be temporary, such as full memory.
		_, cause, _ := strings.Cut(text, ": ")
		if isShardedPublish(text) {
			continue // waiters poll instead
		}
		if !errors.Is(Classify(scriptError(cause)), driver.ErrNotApplied) && !slices.Contains(denied, text) {
			denied = append(denied, text)
		}
	}
	return denied, err
}

// isShardedPublish reports whether a denial means that PUBLISH treats its channel as a
// key, as on ElastiCache Serverless.
func isShardedPublish(denial string) bool {
	return startsWith(denial, "PUBLISH: ") && contains(denial, "same slot", "non local key", "CROSSSLOT", "MOVED")
}

// Info holds the fields of an INFO reply.
type Info map[string]string

// Info runs INFO. The result is empty if the command is denied or renamed.
func (c *Conn) Info(ctx context.Context) (Info, error) {
	reply, err := c.Command(ctx, "info", "everything")
	switch {
	case err == nil, isForbidden(err):
		return ParseInfo(fmt.Sprint(reply)), nil
	case errors.Is(err, ErrNoResponse):
		return nil, c.NoResponse(ctx)
	}
	return nil, Classify(err)
}

// ParseInfo parses the reply of INFO or CLUSTER INFO.
func ParseInfo(text string) Info {
	info := Info{}
	for line := range strings.Lines(text) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), ":"); ok {
			info[name] = value
		}
	}
	return info
}

// Int returns a numeric field and whether it exists.
func (i Info) Int(name string) (int64, bool) {
	n, err := strconv.ParseInt(i[name], 10, 64)
	return n, err == nil
}
