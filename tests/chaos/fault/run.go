//go:build linux

package fault

import (
	"context"
	"fmt"
	"log"
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/tests/chaos/deploy"
	"github.com/go-dlm/dlm/tests/chaos/network"
)

// Clients is the number of client processes.
const Clients = 5

// ClientHost returns a client's network host. Those of servers are below 30000.
func ClientHost(client int) network.Host { return network.Host(40000 + client) }

// Target is what faults act on.
type Target struct {
	*deploy.Env
	*deploy.Deployment
	Store    deploy.Store
	Workload *verify.Run
}

// injection is one step in progress.
type injection struct {
	Target
	Step
}

// Run injects the steps one at a time, and waits for recovery after each. That
// can delay later steps, but never skips or shortens them.
// A fault without effect is an error.
func (t Target) Run(steps []Step) error {
	var stuck error
	start := time.Now()
	for i, step := range steps {
		time.Sleep(time.Until(start.Add(step.At)))
		if err := deploy.Try((&injection{t, step}).run); err != nil {
			return fmt.Errorf("fault %d (%s): %w", i+1, step.Name, err)
		}
		if stuck != nil {
			continue // the checker reports it, and each further wait would time out too
		}
		if stuck = t.Workload.AwaitRecovery(context.Background()); stuck != nil {
			log.Print(stuck)
		}
	}
	return nil
}

func (in *injection) run() {
	in.apply()
	rest := time.After(gap / 2)
	for _, n := range slices.Concat(in.Nodes, in.Gateways) {
		if !n.Alive() {
			in.Fatalf("the server on %s exited by itself", n.Addr())
		}
	}
	in.Must(deploy.Retry(in.Settle))
	in.logf("the store has settled")
	<-rest
}

func (in *injection) apply() {
	k, err := lookup(in.Name)
	in.Must(err)
	in.logf("starts, for %v", in.Length)
	record := in.Workload.Fault
	if in.Name == credentials || slices.Contains(in.Store.Refusing, in.Name) {
		record = in.Workload.Refusal
	}
	end := record(in.label())
	defer end()
	heal := k.inject(in)
	time.Sleep(in.Length)
	heal()
	in.logf("ended")
}

func (in *injection) logf(format string, args ...any) {
	log.Printf("%s: %s", in.Name, fmt.Sprintf(format, args...))
}

// victims returns the n clients that the step selects, and those that are not Go
// clients: a run is too short for each language to be selected for each fault.
func (in *injection) victims(n int) []int {
	var victims []int
	for i := range Clients {
		if client := (in.Choice + i) % Clients; i < n || in.Store.Language(client) != deploy.Go {
			victims = append(victims, client)
		}
	}
	in.logf("clients %d", victims)
	return victims
}

func (in *injection) leader() (leader deploy.Node) {
	in.Must(deploy.Retry(func() { leader = in.Leader(in.Choice) }))
	in.logf("the leader is %s", leader.Addr())
	return leader
}

func (in *injection) nodesExcept(node deploy.Node) []deploy.Node {
	return slices.DeleteFunc(slices.Clone(in.Nodes), func(n deploy.Node) bool { return n == node })
}
