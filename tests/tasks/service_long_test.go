//go:build long

package tasks_test

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestLeaderUnderRandomFaults(t *testing.T) {
	t.Parallel()
	underRandomFaults(t, "leader.md", func(*service) {}, func(*service) {}, func(s *service) {
		s.await("(SELECT max(at) FROM work) > now()")
		leaderCheck(s)
	})
}

func TestPartitionsUnderRandomFaults(t *testing.T) {
	t.Parallel()
	underRandomFaults(t, "partitions.md", func(s *service) { s.query(partitionAudit) }, partitionsAdd, partitionsCheck)
}

// underRandomFaults runs a page's program on three nodes. For three minutes it kills, stops,
// pauses and cuts off random nodes, for less or more than the TTL, and calls work each second.
func underRandomFaults(t *testing.T, page string, prepare, work, check func(*service)) {
	program := buildGo(t, block(t, page, "go", "func main"))
	g := newServiceGuide(t, page)
	defer g.cases.Wait()
	for seed := range longtest.Seeds(t, 1, 4) {
		g.run(fmt.Sprint("seed ", seed), program, func(s *service) {
			prepare(s)
			var nodes [3]faultyNode
			for i := range nodes {
				nodes[i] = faultyNode{s: s, name: fmt.Sprint("node", i)}
				nodes[i].proxy, nodes[i].env = s.proxy("DLM_BACKEND", "DATABASE_URL")
				nodes[i].heal()
			}
			random := rand.New(rand.NewPCG(seed, 0))
			for range 180 {
				time.Sleep(time.Second)
				work(s)
				for i := range nodes {
					nodes[i].tick(random)
				}
			}
			for i := range nodes {
				nodes[i].heal()
			}
			check(s)
		})
	}
}

// faultyNode is a node of a service that has one fault at a time.
type faultyNode struct {
	s       *service
	name    string
	proxy   *servers.Proxy
	env     []string
	process *process
	ending  bool // it has got SIGTERM
	left    int  // ticks until the fault ends
}

// tick goes on with the node's fault, or may begin one.
func (n *faultyNode) tick(random *rand.Rand) {
	if n.left > 0 {
		if n.left--; n.left == 0 {
			n.heal()
		}
		return
	}
	switch random.IntN(100) {
	case 0:
		n.process.kill()
	case 1:
		n.process.signal(syscall.SIGTERM)
		n.ending = true
	case 2:
		n.process.pause()
	case 3:
		n.proxy.Blackhole()
	case 4:
		n.proxy.Refuse()
	default:
		return
	}
	n.left = 1 + random.IntN(25)
}

// heal ends the node's fault, and starts it if it does not run.
func (n *faultyNode) heal() {
	n.proxy.Resume()
	if n.ending {
		n.process.kill()
		n.ending = false
	}
	if n.process == nil || n.process.exited() {
		n.process = n.s.start(n.name, n.env...)
	}
	n.process.resume()
}
