package cmd_test

import (
	"maps"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

// outlastRenewals runs jobs with the default settings on all stores at once, for longer
// than a TTL and four renewals. It is one test because parallel tests wait for a processor.
func outlastRenewals(t *testing.T, urls map[string]string) {
	t.Parallel()
	urls = maps.Clone(urls)
	urls["raft"] = "dlm://" + servers.StartDLMCluster(t, 1, servers.DLMConfig{Program: binary})[0].Addr()
	var jobs []*process
	for name, url := range urls {
		s := store{url: url, defaultTimeout: true}
		first, _ := s.hold(t, "handed-over")
		waiter := s.queue(t, "handed-over")
		first.let()
		waiter.line()
		free, _ := s.hold(t, "free")
		jobs = append(jobs, waiter, free)
		if hasSessions(name) {
			long, _ := s.hold(t, "long", "--ttl", "10m", "--grace", "5m")
			jobs = append(jobs, long)
		}
	}
	time.Sleep(42 * time.Second)
	for _, job := range jobs {
		job.let()
		if job.ProcessState.ExitCode() != 0 {
			t.Logf("that was on %s", job.Env[1])
		}
	}
}
