package cmd_test

import (
	"maps"
	"regexp"
	"strings"
	"sync"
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

// outlastSlowStores runs a job and a queued one with the default settings on each store that
// has one server, through a proxy. It delays every response by 3s, or stalls for a quarter of the TTL.
func outlastSlowStores(t *testing.T, urls map[string]string) {
	t.Parallel()
	var running sync.WaitGroup
	defer running.Wait()
	for name, url := range urls {
		addr := loopbackAddr.FindAllString(url, -1)
		if len(addr) != 1 {
			continue
		}
		faults := map[string]func(*testing.T, store, store, *servers.Proxy){"delayed": testDelay, "stalled": testStall}
		if name == "postgres" {
			faults["delayed while idle"] = testTwoRoundTrips
		}
		for fault, test := range faults {
			running.Go(func() {
				t.Run(name+" "+fault, func(t *testing.T) {
					proxy := servers.StartProxy(t, addr[0])
					test(t, store{url: url}, store{url: strings.Replace(url, addr[0], proxy.Addr(), 1), defaultTimeout: true}, proxy)
				})
			})
		}
	}
}

var loopbackAddr = regexp.MustCompile(`127\.0\.0\.1:\d+`)

func testDelay(t *testing.T, direct, slow store, proxy *servers.Proxy) {
	first, _ := direct.hold(t, "delayed-queue")
	waiter := slow.queue(t, "delayed-queue")
	proxy.Delay(servers.Down, 3*time.Second)
	free := slow.start(t, append([]string{"run", "delayed-free"}, untilEOF...)...)
	first.let()
	waiter.line()
	renewedTwice := time.After(25 * time.Second)
	free.line()
	<-renewedTwice
	proxy.Delay(servers.Down, 0)
	free.let()
	waiter.let()
}

// The command's first renewal has time for two round trips of 3.5s, but not for a third.
func testTwoRoundTrips(t *testing.T, _, slow store, proxy *servers.Proxy) {
	job, _ := slow.hold(t, "delayed-idle")
	proxy.Delay(servers.Down, 3500*time.Millisecond)
	time.Sleep(25 * time.Second)
	proxy.Delay(servers.Down, 0)
	job.let()
}

func testStall(t *testing.T, _, slow store, proxy *servers.Proxy) {
	job, _ := slow.hold(t, "stalled")
	time.Sleep(9 * time.Second) // until the first renewal is due
	proxy.Blackhole()
	time.Sleep(7500 * time.Millisecond)
	proxy.Resume()
	time.Sleep(15 * time.Second) // beyond the first deadline
	job.let()
}
