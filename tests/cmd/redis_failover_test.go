package cmd_test

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// A scheduled job runs on one host, although no lock call has noticed the failover.
func TestRedisCronAfterIdleFailover(t *testing.T) {
	t.Parallel()
	old := servers.StartRedis(t, nil)
	replicas := servers.StartMasters(t, 2, &servers.RedisConfig{ReplicaOf: old})
	on := func(primary *servers.Redis) store {
		return store{url: "redis://" + primary.Addr() + "?failover=safe&max_ttl=10s", defaultTimeout: true}
	}
	// This pause outlasts the test. The job has run nowhere, so -E does not apply.
	paused := store{url: "redis://" + old.Addr() + "?failover=safe&max_ttl=1h", defaultTimeout: true}
	servers.Until(t, "the first use has begun a pause", func() bool {
		first := paused.start(t, "run", "-n", "-E", "0", "first use", "true")
		first.expect(69)
		if !strings.Contains(first.said.String(), "grants are paused") {
			t.Fatalf("the first use does not report the pause: %s", &first.said)
		}
		members, _ := replicas[0].MustDo("HGET", "dlm:{%}:p", "members").(string)
		return len(strings.Fields(members)) == 3
	})
	// A waiter has met a conflict, unless --wait has ended before the server's first response.
	waiter := paused.start(t, "run", "--wait", "1s", "-E", "0", "first use", "true")
	waiter.said.WriteString(waiter.rest())
	if strings.Contains(waiter.said.String(), "grants are paused") {
		waiter.expect(0)
	} else {
		waiter.expect(69)
	}

	old.Kill()
	primary := replicas[0]
	primary.MustDo("REPLICAOF", "NO", "ONE")
	replicas[1].MustDo("REPLICAOF", "127.0.0.1", strconv.Itoa(primary.Port()))
	longAgo := regexp.MustCompile(` age=(1[2-9]|[2-9]\d) `)
	servers.Until(t, "max_ttl has passed", func() bool {
		return longAgo.MatchString(fmt.Sprint(primary.MustDo("CLIENT", "LIST", "TYPE", "slave")))
	})

	recipe := []string{"run", "-q", "-E", "0", "--ttl", "10s", "--min-hold", "5m", "--max-hold", "1h", "nightly", "--"}
	if line := on(primary).start(t, append(recipe, "echo", "ran")...).line(); line != "ran" {
		t.Fatalf("the first host printed %q", line)
	}
	on(primary).start(t, append(recipe, "false")...).expect(0)
}
