//go:build linux

package fault

import (
	"context"
	"fmt"
	"log"
	"os/exec"
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/tests/chaos/deploy"
	"github.com/go-dlm/dlm/tests/chaos/network"
	"github.com/go-dlm/dlm/tests/clients/agent"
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
	// Command returns a command that runs this program as a host, for a client in a language.
	Command func(agent.Language, network.Host) *exec.Cmd
}

// injection is one step in progress.
type injection struct {
	Target
	Step
}

// Run injects the steps one at a time, and waits for recovery after each. That
// can delay later steps, but never skips or shortens them.
// A fault without effect is an error.
func (t Target) Run(steps []Step) ([]BystanderReport, error) {
	var reports []BystanderReport
	var stuck error
	start := time.Now()
	for i, step := range steps {
		in := &injection{t, step}
		err := deploy.Try(func() { reports = append(reports, in.runAt(start.Add(step.At))...) })
		if err != nil {
			return reports, fmt.Errorf("fault %d (%s): %w", i+1, step.Name, err)
		}
		if stuck != nil {
			continue // the checker reports it, and each further wait would time out too
		}
		if stuck = t.Workload.AwaitRecovery(context.Background()); stuck != nil {
			log.Print(stuck)
		}
	}
	return reports, nil
}

// runAt gives each slow fault new bystanders, so that no other fault can cost them a lock.
func (in *injection) runAt(start time.Time) []BystanderReport {
	if !in.slow() {
		time.Sleep(time.Until(start))
		in.run()
		return nil
	}
	time.Sleep(time.Until(start) - bystanderLead)
	stop := in.startBystanders()
	time.Sleep(bystanderLead)
	in.run()
	return stop()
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
