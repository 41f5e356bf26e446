//go:build linux

package fault

import (
	"cmp"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/go-dlm/dlm/tests/chaos/deploy"
	"github.com/go-dlm/dlm/tests/chaos/neighbor"
	"github.com/go-dlm/dlm/tests/chaos/network"
	"github.com/go-dlm/dlm/tests/clients/agent"
)

const (
	stall         = "stall"
	stallLength   = neighbor.TTL / 4
	responseDelay = 3 * time.Second

	// bystanderLead is the time from the bystanders' acquisitions to a slow fault.
	// Their first renewal is then due during the fault, even if that is short.
	bystanderLead = 7 * time.Second

	// The network hosts of the neighbors follow those of the clients.
	bystanderHost network.Host = 41000
	floodHost     network.Host = 41001
)

// slowKinds leave the store able to renew a lock of the default TTL in time, so
// bystanders must keep their locks.
var slowKinds = []kind{
	{"slow-responses", deploy.Servers, bystanderDeadline, (*injection).delayResponses},
	{stall, 0, nil, (*injection).stallStore},
	{"read-flood", 0, bystanderDeadline, (*injection).floodReads},
	{"lock-flood", 0, bystanderDeadline, (*injection).floodAcquisitions},
	{"refuse-connections", deploy.Servers, bystanderDeadline, (*injection).refuseConnections},
}

// bystanderDeadline makes a fault last until locks that it keeps from being renewed have expired.
func bystanderDeadline(deploy.Store) time.Duration { return neighbor.TTL - bystanderLead - minLength }

func (s Step) slow() bool {
	return slices.ContainsFunc(slowKinds, func(k kind) bool { return k.name == s.Name })
}

// BystanderReport is what one bystander saw during one fault.
type BystanderReport struct {
	Fault    string
	Language agent.Language
	neighbor.Report
}

// startBystanders starts one for each language. The result stops them.
func (in *injection) startBystanders() (stop func() []BystanderReport) {
	languages := append([]agent.Language{deploy.Go}, in.Store.Languages...)
	processes := make([]*neighbor.Process, len(languages))
	var group errgroup.Group
	for i, language := range languages {
		group.Go(func() (err error) {
			processes[i], err = neighbor.Start(in.Command(language, bystanderHost), neighbor.Bystander, in.URLs[0])
			return err
		})
	}
	in.Must(group.Wait())
	return func() (reports []BystanderReport) {
		for i, p := range processes {
			report, err := p.Stop()
			in.Must(err)
			in.logf("the %s bystander lost %d of %d locks %s", languages[i], report.Failed, report.Total, report.FirstError)
			reports = append(reports, BystanderReport{in.Name, languages[i], report})
		}
		return reports
	}
}

func (in *injection) clientAndBystanderHosts() []network.Host {
	return append(in.clientHosts(), bystanderHost)
}

func (in *injection) delayResponses() func() {
	return in.healer(in.Network.DelayData(network.OneWay(in.serverHosts(), in.clientAndBystanderHosts()), responseDelay))
}

// stallStore pauses all nodes, so that no failover can help. SQLite has none.
func (in *injection) stallStore() func() {
	if !in.Store.Has(deploy.Servers) {
		return in.LockTable()
	}
	for _, n := range in.Nodes {
		n.Pause()
	}
	return func() {
		for _, n := range in.Nodes {
			n.Resume()
		}
	}
}

func (in *injection) floodReads() func()        { return in.flood(neighbor.ReadFlood) }
func (in *injection) floodAcquisitions() func() { return in.flood(neighbor.LockFlood) }

func (in *injection) flood(role neighbor.Role) func() {
	p, err := neighbor.Start(in.Command(deploy.Go, floodHost), role, cmp.Or(in.DLMURL, in.URLs[0]))
	in.Must(err)
	return func() {
		report, err := p.Stop()
		in.Must(err)
		in.logf("%d calls returned, and %d of them failed %s", report.Total, report.Failed, report.FirstError)
	}
}

// refuseConnections also has one client start, so that there is a connection to refuse.
func (in *injection) refuseConnections() func() {
	restart := in.terminateClient()
	heal := in.healer(in.Network.Refuse(network.OneWay(in.clientAndBystanderHosts(), in.serverHosts())))
	restart()
	return heal
}
