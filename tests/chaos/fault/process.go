//go:build linux

package fault

import (
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/go-dlm/dlm/tests/chaos/deploy"
)

// detectionTime is how long the harness waits before it replaces a failed primary.
const detectionTime = 3 * time.Second

func (in *injection) killClient() func() { return in.stopClient(in.Workload.Kill, in.Workload.Restart) }

func (in *injection) terminateClient() func() {
	return in.stopClient(in.Workload.Terminate, in.Workload.Restart)
}

func (in *injection) pauseClient() func() {
	return in.stopClient(in.Workload.Pause, in.Workload.Resume)
}

func (in *injection) stopClient(stop, resume func(int) error) func() {
	victims := in.victims(1)
	for _, client := range victims {
		in.Must(stop(client))
	}
	return func() {
		for _, client := range victims {
			in.Must(resume(client))
		}
	}
}

func (in *injection) killLeader() func() { return in.kill(in.leader()) }

func (in *injection) killFollower() func() {
	followers := in.nodesExcept(in.leader())
	if in.Followers != nil {
		followers = in.Followers(in.Choice)
	}
	return in.kill(followers[in.Choice%len(followers)])
}

func (in *injection) killNextNode() func() {
	if in.label() == LeaderDown {
		return in.killLeader()
	}
	return in.killFollower()
}

func (in *injection) kill(node deploy.Node) func() {
	in.logf("killing %s", node.Addr())
	node.Kill()
	if in.Promote != nil && node == in.leader() {
		return in.promote()
	}
	return in.restarter(node)
}

func (in *injection) promote() (rejoin func()) {
	time.Sleep(detectionTime)
	return in.Promote()
}

func (in *injection) terminateLeader() func() { return in.terminate(in.leader()) }

func (in *injection) terminateGateway() func() {
	return in.terminate(in.Gateways[in.Choice%len(in.Gateways)])
}

// terminate sends SIGTERM. A server that still runs at the end is killed.
func (in *injection) terminate(node deploy.Node) func() {
	in.Must(node.BeginShutdown())
	return in.restarter(node)
}

func (in *injection) pauseLeader() func() {
	leader := in.leader()
	leader.Pause()
	return leader.Resume
}

func (in *injection) crash() func() {
	for _, n := range in.Nodes {
		n.Kill()
	}
	return in.restarter(in.Nodes...)
}

// restarter restarts nodes concurrently, because each may wait for a majority.
func (in *injection) restarter(nodes ...deploy.Node) func() {
	return func() {
		var group errgroup.Group
		for _, n := range nodes {
			group.Go(func() error { return deploy.Retry(n.Restart) })
		}
		in.Must(group.Wait())
	}
}

func (in *injection) switchover() func() { return in.Switchover(in.Choice) }
func (in *injection) migrate() func()    { return in.Migrate(in.Choice) }
