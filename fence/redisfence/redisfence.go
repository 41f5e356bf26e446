// Package redisfence checks fencing tokens for writes to Redis. One Lua script
// checks the token and performs the write. Package [fence] describes what a guard
// guarantees.
//
//	guard, err := redisfence.New(client, nil)
//	if err != nil {
//		return err
//	}
//	err = dlm.WithDistributedLock(ctx, m, "account:42", 30*time.Second, func(ctx context.Context) error {
//		token := dlm.LockFromContext(ctx).Token
//		return guard.Set(ctx, "account:42", state, token, 0) // fence.ErrStale: a later holder has written
//	})
//
// # Records
//
// Each resource has one string key with its highest accepted token, such as
// "dlm:fence:{account:42}". In a cluster it is in the resource's slot.
//
// Records never expire, because a stale holder can return after any time. Delete
// a record only together with a resource that will never be written again.
//
// # Limits
//
// A stale token is accepted if its record is lost. Eviction (any allkeys
// maxmemory-policy) and FLUSHDB delete records. A failover to a lagging replica,
// or a restart without persistence, rolls them back with the data; a stale holder
// can then write until the current one does. Writes that bypass the guard are not
// checked.
//
// go-redis retries a command after a lost response, three times by default. That
// is safe for [Guard.Set] if the holder waits for each write before the next.
// For a script that is not idempotent, set the client's MaxRetries to -1.
//
// [New] rejects a Ring with several shards. The client must not send scripts to
// replicas.
package redisfence

import (
	"cmp"
	"context"
	"crypto/sha1"
	_ "embed"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/fence"
	"github.com/go-dlm/dlm/internal/redisclient"
)

//go:embed check.lua
var checkLua string

// setScript writes one key.
var setScript = mustScript(`
if ARGV[2] == '0' then
	return redis.call('SET', KEYS[1], ARGV[1])
end
return redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])`)

// staleMark begins the answer to a stale token.
const staleMark = "DLMSTALE "

// Options are options of [New].
type Options struct {
	// Prefix is prepended to the keys of the records. All writers of a resource
	// must use the same one. Up to 128 bytes of UTF-8 without braces. Defaults to
	// "dlm:fence:".
	Prefix string
}

// Guard is a guard for keys of one Redis server or cluster. It is safe for
// concurrent use and need not be closed.
type Guard struct {
	client redis.Scripter
	prefix string
	// surveyor is nil for a cluster client, whose server checks the keys of a script.
	surveyor *redisclient.Surveyor
}

// New returns a guard without contacting Redis. The caller closes the client. Nil
// options mean the defaults. The error matches [dlm.ErrInvalid].
func New(client redis.UniversalClient, opts *Options) (*Guard, error) {
	if client == nil {
		return nil, invalidf("client is nil")
	}
	if ring, ok := redisclient.Underlying(client).(*redis.Ring); ok && max(ring.Len(), len(ring.Options().Addrs)) > 1 {
		return nil, invalidf("a *redis.Ring with several shards would accept stale tokens when a shard fails")
	}
	g := &Guard{client: client, prefix: "dlm:fence:"}
	if opts != nil && opts.Prefix != "" {
		g.prefix = opts.Prefix
	}
	switch {
	case len(g.prefix) > 128:
		return nil, invalidf("Prefix has %d bytes, must have at most 128", len(g.prefix))
	case !utf8.ValidString(g.prefix) || strings.ContainsAny(g.prefix, "{}"):
		return nil, invalidf("Prefix is %q, must be UTF-8 without braces", g.prefix)
	}
	if _, ok := redisclient.Underlying(client).(*redis.ClusterClient); !ok {
		g.surveyor = &redisclient.Surveyor{Client: client, Prefix: g.prefix}
	}
	return g, nil
}

// Set sets key to value, unless a higher token has been accepted for the key. The
// value can have any type that go-redis accepts. A ttl of 0 means no expiry.
// Otherwise it must be at least 1ms, and is truncated to milliseconds. The token's
// record never expires.
//
// A stale token returns a [*fence.StaleError], and an invalid argument an error
// that matches [dlm.ErrInvalid]. Other errors come from go-redis. After a network
// error the key may have been set.
func (g *Guard) Set(ctx context.Context, key string, value any, token int64, ttl time.Duration) error {
	if ttl < 0 || ttl > 0 && ttl < time.Millisecond {
		return invalidf("ttl is %v, must be 0 or at least 1ms", ttl)
	}
	return g.Run(ctx, setScript, []string{key}, []any{value, ttl.Milliseconds()}, key, token).Err()
}

// Script is a Lua script preceded by a token check. Create it with [NewScript].
// It is safe for concurrent use.
type Script struct{ source, sha string }

// NewScript returns a script for [Guard.Run], which supplies its KEYS and ARGV.
// Redis caches every distinct script, so create it once and pass variable data as
// arguments. The error matches [dlm.ErrInvalid] if the source is empty or starts
// with a shebang line (#!lua).
func NewScript(source string) (*Script, error) {
	switch {
	case strings.TrimSpace(source) == "":
		return nil, invalidf("script is empty")
	case strings.HasPrefix(source, "#!"):
		return nil, invalidf("script begins with #!, which is not supported")
	}
	source = checkLua + source
	sum := sha1.Sum([]byte(source))
	return &Script{source: source, sha: hex.EncodeToString(sum[:])}, nil
}

func mustScript(source string) *Script {
	s, err := NewScript(source)
	if err != nil {
		panic(err)
	}
	return s
}

// Run atomically checks the token and runs the script. If a higher token has been
// accepted for the resource, the script does not run and the command's error is a
// [*fence.StaleError]. An accepted token stays recorded even if the script fails.
//
// The resource need not be one of the keys. In a cluster or behind a sharding
// proxy, the resource and all keys must have the same hash tag, and the proxy must
// honour hash tags. A resource with a closing brace but no hash tag, such as "a}b"
// or "{}", is invalid.
//
// The error matches [dlm.ErrInvalid] for an invalid argument. Other errors,
// including [redis.Nil], come from go-redis. After a network error the script may
// have run.
func (g *Guard) Run(
	ctx context.Context, script *Script, keys []string, args []any, resource string, token int64,
) *redis.Cmd {
	fail := func(err error) *redis.Cmd {
		cmd := redis.NewCmd(ctx)
		cmd.SetErr(err)
		return cmd
	}
	if ctx == nil {
		ctx = context.Background() // of a command that is not sent
		return fail(invalidf("context is nil"))
	}
	if script == nil || script.source == "" {
		return fail(invalidf("script was not made by NewScript"))
	}
	record, err := g.record(resource, token)
	if err != nil {
		return fail(err)
	}
	if err := g.checkOneServer(ctx, keys, record); err != nil {
		return fail(err)
	}
	// Not appended in place, where the caller's arrays would be written to.
	keys = append(keys[:len(keys):len(keys)], record)
	args = append(args[:len(args):len(args)], strconv.FormatInt(token, 10))
	cmd := g.client.EvalSha(ctx, script.sha, keys, args...)
	if redis.HasErrorPrefix(cmd.Err(), "NOSCRIPT") {
		cmd = g.client.Eval(ctx, script.source, keys, args...)
	}
	if text, ok := staleText(cmd.Err()); ok {
		highest, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			highest = 0 // not known
		}
		cmd.SetErr(&fence.StaleError{Resource: resource, Token: token, Highest: highest})
	}
	return cmd
}

// checkOneServer refuses keys with another hash tag than the record's if a proxy shards
// them. The proxy would look for the record on the first key's server.
func (g *Guard) checkOneServer(ctx context.Context, keys []string, record string) error {
	want, _ := hashTag(record)
	i := slices.IndexFunc(keys, func(key string) bool {
		tag, _ := hashTag(key)
		return cmp.Or(tag, key) != want
	})
	if i < 0 || g.surveyor == nil {
		return nil
	}
	t, ok := g.surveyor.Recent()
	if !ok {
		var err error
		if t, err = g.surveyor.Survey(ctx); err != nil {
			return err
		}
	}
	if t.Layout == redisclient.Sharded {
		return invalidf("a proxy spreads keys over several servers, so key %q needs the resource's hash tag {%s}", keys[i], want)
	}
	return nil
}

// staleText returns what follows the mark in the answer to a stale token.
func staleText(err error) (string, bool) {
	var answer redis.Error
	if !errors.As(err, &answer) {
		return "", false
	}
	return strings.CutPrefix(answer.Error(), staleMark)
}

// record returns the name of the record of a resource.
func (g *Guard) record(resource string, token int64) (string, error) {
	if err := fence.Validate(resource, token); err != nil {
		return "", err
	}
	if tag, ok := hashTag(resource); ok {
		return g.prefix + "{" + tag + "}:" + resource, nil
	}
	if strings.Contains(resource, "}") {
		return "", invalidf("resource %q has a brace but no valid hash tag, so its record cannot share its slot", resource)
	}
	return g.prefix + "{" + resource + "}", nil
}

// hashTag returns the part of a key that decides on its slot if it is not all
// of it.
func hashTag(key string) (string, bool) {
	if _, rest, ok := strings.Cut(key, "{"); ok {
		if tag, _, ok := strings.Cut(rest, "}"); ok && tag != "" {
			return tag, true
		}
	}
	return "", false
}

func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{dlm.ErrInvalid}, args...)...)
}
