// Package clients_test runs one list of scenarios with the Python and TypeScript
// clients against three `dlm serve` processes. A Go client competes and observes.
package clients_test

import (
	"errors"
	"runtime/debug"
	"sync"
	"testing"

	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// scenario is run by all languages at the same time, each with its own keys.
type scenario struct {
	name string
	run  func(*scene)
	// idle marks a long scenario that mostly sleeps. It starts at once.
	idle bool
	// start, if set, gives the scenario its own cluster.
	start func(*testing.T) *cluster
	// fault, if set, runs once, when all languages have called [scene.awaitFault].
	fault func(*testing.T, *cluster)
}

// maxRunning limits the other scenarios that run at a time. Each has three scenes, and all share
// one process for each language, which must get to its renewals.
const maxRunning = 6

var scenarios = []scenario{
	{name: "all defaults", run: allDefaults, idle: true},
	{name: "takeover and pool with all defaults", run: sharingDefaults, idle: true},
	{name: "killed runner", run: killedRunner, idle: true},
	{name: "stalled program", run: stalledProgram, idle: true, start: startSecureCluster},
	{name: "slow responses", run: slowResponses, idle: true},
	{name: "stalled cluster", run: stalledCluster, idle: true},
	{name: "no new connections", run: noNewConnections, idle: true},
	{name: "throttled", run: throttled, idle: true},
	{name: "new cluster", run: waiterMeetsNewCluster, idle: true, start: startSingleNode, fault: restartEmpty},
	{name: "paused grants", run: pausedGrants, idle: true, start: startSingleNode, fault: pauseGrants},
	{name: "member of another cluster", run: newClientMeetsTwoClusters, start: startCluster, fault: rebuildAlone},
	{name: "leader killed", run: surviveClusterFault, start: startCluster, fault: killLeader},
	{name: "all nodes restarted", run: surviveClusterFault, start: startCluster, fault: restartAll},
	{name: "silent node", run: surviveSilentNode},
	{name: "paused process", run: pausedProcess},
	{name: "killed waiter", run: killedWaiter},
	{name: "wait behind nginx", run: waitBehindNginx},
	{name: "wait behind nginx that cuts each call", run: waitBehindImpatientNginx},
	{name: "many waiters", run: manyWaiters},
	{name: "many locks", run: manyLocks},
	{name: "no response to a try", run: noResponseToTry},
	{name: "lost response to a renewal", run: lostRenewal},
	{name: "forced release", run: forcedRelease},
	{name: "rotated token", run: rotatedToken},
	{name: "rotated certificates", run: rotatedCertificates},
	{name: "cluster with TLS", run: clusterWithTLS, start: startSecureCluster},
	{name: "lost response to a try", run: lostTry},
	{name: "lost response to a wait", run: lostGrant},
	{name: "lost response to a release", run: lostRelease},
	{name: "outcomes", run: outcomes},
	{name: "abandoned waits", run: abandonedWaits},
	{name: "close", run: closeClient},
	{name: "shared locks", run: sharedLocks},
	{name: "semaphore", run: semaphore},
	{name: "one pool for all languages", run: onePool},
	{name: "takeover and pool under TTL limits", run: sharingUnderLimits},
	{name: "several items of a pool", run: severalItems},
	{name: "election", run: election},
	{name: "get and list", run: getAndList},
	{name: "list in pages", run: listPages},
	{name: "refusals", run: refusals},
	{name: "token offset", run: tokenOffset},
	{name: "environment", run: environment},
	{name: "URLs", run: urls},
}

func TestScenarios(t *testing.T) {
	debug.SetGCPercent(800) // the heap is small, and collections would dominate
	var err error
	dlmPath, err = servers.BuildDLM(t.TempDir())
	must(t, errors.Join(err, agent.Build()))
	t.Setenv("GOMAXPROCS", "1") // for the nodes: the load is low, and idle threads spin
	agents := map[agent.Language]*agent.Agent{}
	for _, language := range agent.Languages() {
		agents[language] = startAgent(t, language)
	}
	shared := startSharedCluster(t)
	running := make(chan struct{}, maxRunning)
	var all sync.WaitGroup // not t.Parallel: the idle scenarios would use up -parallel
	for _, sc := range scenarios {
		if !sc.idle {
			running <- struct{}{}
		}
		all.Go(func() {
			t.Run(sc.name, func(t *testing.T) {
				c := shared
				if sc.start != nil {
					c = sc.start(t)
				}
				sc.play(t, c, agents)
			})
			if !sc.idle {
				<-running
			}
		})
	}
	all.Wait()
}

// play uses goroutines, because -parallel could keep one language from reaching the fault.
func (sc scenario) play(t *testing.T, c *cluster, agents map[agent.Language]*agent.Agent) {
	var preparing, running sync.WaitGroup
	defer running.Wait()
	injected := make(chan struct{})
	defer close(injected)
	for language, a := range agents {
		preparing.Add(1)
		prepared := sync.OnceFunc(preparing.Done)
		running.Go(func() {
			defer prepared() // if it failed early, or -run leaves it out
			t.Run(string(language), func(t *testing.T) {
				sc.run(&scene{T: t, cluster: c, language: language, agent: a, agents: agents, awaitFault: func() {
					prepared()
					<-injected
				}})
			})
		})
	}
	if preparing.Wait(); sc.fault != nil {
		sc.fault(t, c)
	}
}
