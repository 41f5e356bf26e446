//go:build !no_redis

package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/dlmurl"
)

// lookup is an environment of NAME=value pairs.
func lookup(pairs ...string) func(string) (string, bool) {
	return func(name string) (string, bool) {
		for _, pair := range pairs {
			if value, ok := strings.CutPrefix(pair, name+"="); ok {
				return value, true
			}
		}
		return "", false
	}
}

func TestRedisBackendURLs(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ text, want string }{
		{"redis://h", ""},
		{"redis://h/15?prefix=x:&liveness_window=5s&keep_tokens=48h&replicas=1&replica_timeout=1s", ""},
		{"rediss://h?server_name=n", ""},
		{"rediss://h?insecure=true", ""},
		{"redis+cluster://a:1,b:2", ""},
		{"rediss+cluster://a/0?insecure=true", ""},
		{"redis+quorum://a,b,c", ""},
		{"rediss+quorum://a,b,c,d,e/1?node_timeout=100ms&max_ttl=5m&prefix=q:", ""},
		{"redis+sentinel://a,b,c/mymaster", ""},
		{"rediss+sentinel://a/mymaster/1?replicas=1", ""},

		{"redis:h", "two slashes"},
		{"redis://", "a host is missing"},
		{"redis://:6379", "a host is missing"},
		{"redis+cluster://a,,b", "a host is missing"},
		{"redis+cluster://a,", "a host is missing"},
		{"redis://u@h", "DLM_REDIS_PASSWORD"},
		{"redis://h:x", "not a URL"},
		{"redis://h:1:2", "several colons"},
		{"redis://::1", "several colons"},
		{"redis://h/x", "database number"},
		{"redis://h/-1", "database number"},
		{"redis://h/99999999999", "database number"},
		{"redis://h/0/1", "too many parts"},
		{"redis://h#x", "%23"},
		{"redis://a,b", "more than one host"},
		{"redis://h?bogus=1", `unknown parameter "bogus"`},
		{"redis://h?password=x", ""},
		{"redis://h?max_ttl=1m", "max_ttl needs failover=safe"},
		{"redis://h?prefix={", "braces"},
		{"redis://h?prefix=%ff", "UTF-8"},
		{"redis://h?liveness_window=1ms", "between 100ms and 1h"},
		{"redis://h?keep_tokens=1s", "between 1m"},
		{"redis://h?replicas=17", "between 0 and 16"},
		{"redis://h?replicas=one", "must be a number"},
		{"redis://h?replicas=1&replicas=2", "given 2 times"},
		{"redis://h?ca=/x", "rediss://"},
		{"redis+cluster://h?insecure=true", "rediss+cluster://"},
		{"rediss://h?insecure=maybe", "must be true"},
		{"rediss://h?insecure=true&ca=/x", "cannot be combined"},
		{"rediss://h?cert=/x", "given together"},
		{"redis+cluster://h/1", "database 0 only"},
		{"redis+quorum://a,b", "an odd number"},
		{"redis+quorum://a,b,c,d", "an odd number"},
		{"redis+quorum://a,b,c?replicas=1", `unknown parameter "replicas"`},
		{"redis+quorum://a,b,c?max_ttl=1ms", "between 1s"},
		{"redis+sentinel://a,b,c", "master name is missing"},
		{"redis+sentinel://a,b,c/", "master name is missing"},
		{"redis+sentinel://a/m/x", "database number"},
		{"redis+sentinel://a/m?sentinel_user=u", "DLM_REDIS_SENTINEL_PASSWORD"},
	} {
		open, err := dlmurl.Parse(c.text, lookup())
		if c.want == "" && (err != nil || open == nil) {
			t.Errorf("%s: %v", c.text, err)
		}
		if c.want != "" && (err == nil || open != nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: got %v, want %q", c.text, err, c.want)
		}
	}
}

// Whatever is wrong with a URL, its password is not shown.
func TestRedisPasswordIsNotShown(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		"redis://u:S3CRET/@h", "redis://u:S3CRET?@h", "redis://u:S3CRET#@h", "redis://u:S3CRET%@h", "redis://u:S3CRET%zz@h",
		"redis://u:1/S3CRET@h", "redis://u:1?S3CRET@h", "redis://u:1?S3CRET=1@h", "redis://u:1#S3CRET@h", "redis://u:S3CRET",
		"redis://u:S3CRET@", "redis://u:S3CRET@h:x", "redis://u:S3CRET@h/x", "redis://u:S3CRET@h?x=1", "redis://u:S3CRET@a,b",
		"redis://u:S3CRET @h", "redis://u:S3CRET\x01@h", "redis://u:S3CRET[@h", "bogus://u:S3CRET@h", "redis+quorum://u:S3CRET@h",
		"redis://h?password=S3CRET&x=1", "redis://h/0&password=S3CRET", "redis://h&password=S3CRET",
		"redis://h?db=1?password=S3CRET",
	} {
		code, out, msg := call(t.Context(), map[string]string{"DLM_BACKEND": text}, "ls")
		if code != 64 || strings.Contains(out+msg, "S3CRET") || !isMessage(msg, "DLM_BACKEND: ") {
			t.Errorf("%s: exit code %d: %s%s", text, code, out, msg)
		}
	}
}

func FuzzRedisPassword(f *testing.F) {
	for _, s := range []string{"", "@", "/", "?x=", "#", "%", "@a,b", "@h/x", "%2"} {
		f.Add(s, s)
	}
	f.Fuzz(func(t *testing.T, before, after string) {
		if _, err := dlmurl.Parse("redis://u:"+before+"S3CRET"+after+"@h", lookup()); err != nil && strings.Contains(err.Error(), "S3CRET") {
			t.Error(err)
		}
	})
}

func TestRedisFilesOfTLS(t *testing.T) {
	t.Parallel()
	junk := filepath.Join(t.TempDir(), "junk")
	if err := os.WriteFile(junk, []byte("junk"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ query, want string }{
		{"ca=/nonexistent", "parameter ca: open /nonexistent"},
		{"ca=" + junk, "no certificate in"},
		{"cert=/nonexistent&key=/nonexistent", "parameter cert or parameter key"},
	} {
		for _, store := range []string{"rediss://h?", "rediss+quorum://a,b,c?"} {
			code, out, msg := call(t.Context(), map[string]string{"DLM_BACKEND": store + c.query}, "ls")
			if code != 69 || out != "" || !isMessage(msg, c.want) {
				t.Errorf("%s: exit code %d: %s%s", c.query, code, out, msg)
			}
		}
	}
}

// refusingAddr returns a port that the test owns and on which nothing listens:
// the local end of a connection.
func refusingAddr(t *testing.T) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn.LocalAddr().String()
}

func TestRedisTTLAboveLimitNamesTheFlag(t *testing.T) {
	t.Parallel()
	for _, store := range []string{
		"redis://" + refusingAddr(t) + "?failover=safe&max_ttl=10s",
		"redis+quorum://" + refusingAddr(t) + "," + refusingAddr(t) + "," + refusingAddr(t) + "?max_ttl=10s",
	} {
		code, _, msg := runDLM(t, store, "run", "--ttl", "11", "k", "true")
		if code != 64 || !isMessage(msg, "the TTL is 11s, must be at most 10s; lower --ttl") {
			t.Errorf("%s: exit code %d: %s", store, code, msg)
		}
	}
}

func TestRedisPauseIsNotBlamedOnTheTimeout(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *virtualHost) {
		h.fail(fmt.Errorf("%w: %w", dlm.ErrNotApplied, &redislock.ServerError{Problem: redislock.ProblemFailover, Detail: "grants are paused"}))
		h.run("--no-wait --connect-timeout=0.01")
		h.expect(69, "grants are paused", logEntry{"dlm exits", 10 * ms})
		if msg := h.stderr.String(); strings.Contains(msg, "--connect-timeout") {
			t.Errorf("got %s", msg)
		}
	})
}

// Nothing listens there. The client's own messages do not mix with ours.
func TestRedisUnreachable(t *testing.T) {
	t.Parallel()
	addr := refusingAddr(t)
	for _, store := range []string{
		"redis://" + addr, "redis+cluster://" + addr, "redis+sentinel://" + addr + "/m",
		"redis+quorum://" + addr + "," + refusingAddr(t) + "," + refusingAddr(t),
	} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			p := startDLM(t, store, "ls")
			p.expect(69)
			if p.stdout.Len() > 0 || !isMessage(p.stderr.String(), addr+": connect: connection refused") {
				t.Errorf("got %q, %q", &p.stdout, &p.stderr)
			}
			if strings.HasPrefix(store, "redis+quorum") {
				return
			}
			code, out, msg := call(ctx, map[string]string{"DLM_BACKEND": store}, "doctor")
			if code != 78 || !strings.HasPrefix(out, "critical  connection") || !isMessage(msg, "1 critical") {
				t.Errorf("doctor: exit code %d: %s%s", code, out, msg)
			}
		})
	}
}
