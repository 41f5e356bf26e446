package redislock

import (
	"fmt"
	"testing"

	"github.com/go-dlm/dlm/internal/storeurl"
	"github.com/go-dlm/dlm/internal/storeurl/urltest"
)

func TestURLConfig(t *testing.T) {
	urltest.Table(t, map[string]string{
		"redis://h":                      "tcp [h:6379] 0 :",
		"redis://h:1/2":                  "tcp [h:1] 2 :",
		"REDIS://h:/":                    "tcp [h:6379] 0 :",
		"redis://[::1]":                  "tcp [[::1]:6379] 0 :",
		"redis://[::1]:7/0":              "tcp [[::1]:7] 0 :",
		"redis://u:p@h":                  "tcp [h:6379] 0 u:p",
		"redis://:p@h":                   "tcp [h:6379] 0 :p",
		"redis://u:p%40%2F%3F%23%25,:@h": "tcp [h:6379] 0 u:p@/?#%,:",
		"redis://h DLM_REDIS_USER=u DLM_REDIS_PASSWORD=p@/":   "tcp [h:6379] 0 u:p@/",
		"redis://u@h DLM_REDIS_USER=v DLM_REDIS_PASSWORD=p":   "tcp [h:6379] 0 u:p",
		"redis://u:p@h DLM_REDIS_USER=v DLM_REDIS_PASSWORD=q": "tcp [h:6379] 0 u:p",
		"valkey://h?db=3&username=u&password=p&protocol=2":    "tcp [h:6379] 3 u:p",
		"valkeys://h/3/?db=3&skip_verify=true":                "tcp [h:6379] 3 :",
		"unix://:p@/x/r?db=1":                                 "unix [/x/r] 1 :p",
		"redis:///x/r.sock":                                   "unix [/x/r.sock] 0 :",
		"redis+cluster://a,b:1,c":                             "[a:6379 b:1 c:6379]",
		"redis+cluster://a:1,b?addr=c:2&max_redirects=5":      "[a:1 b:6379 c:2]",
		"redis+quorum://u:p@[::1]:1,[::2],c:3":                "tcp [[::1]:1 [::2]:6379 c:3] 0 u:p",
		"rediss+sentinel://a,b/my%2Fmaster/3":                 "[a:26379 b:26379] my/master 3",
		"redis+sentinel://a/3?master_name=m":                  "[a:26379] m 3",
		"redis://h/1?db=2":                                    "error: remove one",
		"redis://h?pool_size=-1":                              "error: pool_size",
		"redis://h?dial_timeout=x":                            "error: dial_timeout",
		"redis://a?addr=b:1":                                  "error: redis+cluster://",
		"redis+cluster://a?read_only=true":                    "error: primary",
		"unix://x/r":                                          "error: three slashes",
	}, func(u *storeurl.URL) string {
		switch r := newRedisURL(u); r.topology {
		case "cluster":
			return fmt.Sprint(r.clusterOptions().Addrs)
		case "sentinel":
			o := r.failoverOptions()
			return fmt.Sprintf("%v %s %d", o.SentinelAddrs, o.MasterName, o.DB)
		default:
			o := r.clientOptions()
			user, password := o.CredentialsProvider()
			return fmt.Sprintf("%s %v %d %s:%s", o.Network, r.addrs, o.DB, user, password)
		}
	})
}

func TestURLFailover(t *testing.T) {
	urltest.Table(t, map[string]string{
		"redis://h":                                     "false 0s",
		"redis+sentinel://a/m?failover=safe":            "true 0s",
		"redis+cluster://a,b?failover=safe&max_ttl=30s": "true 30s",
		"redis://h?failover=yes":                        "error: must be safe",
		"redis://h?max_ttl=30s":                         "error: needs failover=safe",
		"redis://h?failover=safe&max_ttl=1ms":           "error: max_ttl",
	}, func(u *storeurl.URL) string {
		r := newRedisURL(u)
		return fmt.Sprint(r.opts.SafeFailover, r.opts.MaxTTL)
	})
}

func TestURLDirect(t *testing.T) {
	urltest.Table(t, map[string]string{
		"redis://h":                           "false",
		"redis://h?direct=true":               "true",
		"unix:///x/r?direct=true":             "true",
		"redis://h?direct=yes":                "error: true or false",
		"redis://h?direct=true&replicas=1":    "error: single server",
		"redis://h?direct=true&failover=safe": "error: single server",
		"redis+sentinel://a/m?direct=true":    "error: single server",
		"redis+cluster://a,b?direct=true":     "error: single server",
		"redis+quorum://a,b,c?direct=true":    "error: single server",
	}, func(u *storeurl.URL) string { return fmt.Sprint(newRedisURL(u).opts.Direct) })
}
