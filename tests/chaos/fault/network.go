//go:build linux

package fault

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/tests/chaos/deploy"
	"github.com/go-dlm/dlm/tests/chaos/network"
)

const (
	packetDelay = 100 * time.Millisecond
	lossPercent = 10
)

// clientHosts returns all clients, starting with the one that the step selects.
func (in *injection) clientHosts() []network.Host { return in.victimHosts(Clients) }

func (in *injection) victimHosts(n int) []network.Host {
	var hosts []network.Host
	for _, client := range in.victims(n) {
		hosts = append(hosts, ClientHost(client))
	}
	return hosts
}

func (in *injection) serverHosts() []network.Host {
	return deploy.Hosts(slices.Concat(in.Nodes, in.Gateways)...)
}

func (in *injection) allHosts() []network.Host { return append(in.serverHosts(), in.clientHosts()...) }

func (in *injection) allLinks() []network.Link {
	all := in.allHosts()
	return network.OneWay(all, all)
}

// healer checks the result of starting a network fault, and returns what ends it.
func (in *injection) healer(err error) func() {
	in.Must(err)
	return func() {
		packets, err := in.Network.Heal()
		in.Must(err)
		if packets == 0 {
			in.Fatalf("no packet was affected")
		}
		in.logf("%d packets affected", packets)
	}
}

func (in *injection) isolateClient() func() {
	return in.healer(in.Network.Cut(network.Between(in.victimHosts(1), in.serverHosts())))
}

// partition leaves the leader with two clients and one gateway. A third client
// reaches both sides.
func (in *injection) partition() func() {
	leader, clients, gateways := in.leader(), in.clientHosts(), deploy.Hosts(in.Gateways...)
	split := min(1, len(gateways))
	minority := slices.Concat(deploy.Hosts(leader), gateways[:split], clients[:2])
	majority := slices.Concat(deploy.Hosts(in.nodesExcept(leader)...), gateways[split:], clients[3:])
	heal := in.healer(in.Network.Cut(network.Between(minority, majority)))
	if in.Promote == nil {
		return heal
	}
	rejoin := in.promote()
	return func() {
		heal()
		rejoin()
	}
}

// partitionOneWay drops all that the leader sends, or all that is sent to it.
func (in *injection) partitionOneWay() func() {
	from, to := deploy.Hosts(in.leader()), in.allHosts()
	if in.Choice%2 == 0 {
		from, to = to, from
	}
	return in.healer(in.Network.Cut(network.OneWay(from, to)))
}

func (in *injection) delay() func() { return in.healer(in.Network.Delay(in.allLinks(), packetDelay)) }

func (in *injection) lose() func() { return in.healer(in.Network.Lose(in.allLinks(), lossPercent)) }

func (in *injection) stallRequests() func() {
	return in.healer(in.Network.Stall(network.OneWay(in.victimHosts(2), in.serverHosts())))
}

func (in *injection) stallResponses() func() {
	return in.healer(in.Network.Stall(network.OneWay(in.serverHosts(), in.victimHosts(2))))
}

func (in *injection) strandConnections() func() {
	return in.healer(in.Network.Strand(in.victimHosts(2)))
}
