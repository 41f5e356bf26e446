//go:build long

package cmd_test

import "testing"

// shortConnectTimeout gives the default of ten retries, which last at most 13s.
const shortConnectTimeout = "--connect-timeout=4900ms"

func TestLastingFailureEndsAWaitWith69(t *testing.T) {
	forEachFailure(t, func(t *testing.T, s failingStore) {
		s.run(t, 0, "acquire", "--ttl", "1h", "k")
		waiters := []*process{s.queue(t, "k", shortConnectTimeout, "--ttl", "4s"), s.queue(t, "k", shortConnectTimeout, "--wait", "25s")}
		s.fail()
		for _, p := range waiters {
			p.says("cannot use")
			p.expect(69)
		}
	})
}
