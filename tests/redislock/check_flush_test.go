package redislock_test

import (
	"strconv"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestCheckFindsEarlierFlush(t *testing.T) {
	t.Parallel()
	onEachTopology(t, func(t *testing.T, d *deployment) {
		m := managerOf(t, openURL(t, d.url(), nil))
		drop(t, take(t, m, "nightly"))
		check := func() []driver.Finding {
			findings, err := m.Check(t.Context())
			must(t, err)
			return findings
		}
		expectFinding(t, check(), "flush", driver.SeverityOK)
		last := d.Primaries[len(d.Primaries)-1]
		for _, command := range []string{"FLUSHDB", "FLUSHALL"} {
			last.MustDo(command)
			expectFinding(t, check(), "flush", driver.SeverityWarning, command+" has run", "of their own")
		}
	})
}

func TestCheckAdvisesSeparateDatabase(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	inDatabase := func(db int) *redis.Client { return redis.NewClient(&redis.Options{Addr: s.Addr(), DB: db}) }
	expect := func(db int, severity driver.Severity, text string) {
		t.Helper()
		expectFinding(t, checked(t, inDatabase(db), nil), "flush", severity, text)
	}
	s.MustDo("EVAL", "for i = 1, ARGV[1] do redis.call('SET', 'dlm:{' .. i .. '}', '') end", "0", strconv.Itoa(16384))
	expect(0, driver.SeverityOK, "no other keys")
	s.MustDo("SET", "cache:page", "")
	expect(0, driver.SeverityWarning, "a database of their own")
	expect(1, driver.SeverityOK, "no other keys")

	s.MustDo("FLUSHDB")
	expect(0, driver.SeverityWarning, "FLUSHDB has run")
	s.MustDo("EVAL", "redis.call('SELECT', 1) redis.call('SET', 'dlm:{1}', '')", "0")
	expect(1, driver.SeverityWarning, "uses or flushes database 1") // no other database is in use
	s.MustDo("SET", "cache:page", "")
	expect(1, driver.SeverityUnknown, "nothing flushes database 1")

	s.MustDo("CONFIG", "RESETSTAT")
	expect(1, driver.SeverityOK, "no other keys")
}
