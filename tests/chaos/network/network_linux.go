package network

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Host is the group ID of a process and its children. Faults never affect the
// connections of group 0.
type Host uint32

// Link is the direction from one host to another, whichever of them connected.
type Link struct{ From, To Host }

// OneWay returns the links from each host of one group to each of another.
func OneWay(from, to []Host) []Link {
	var links []Link
	for _, a := range from {
		for _, b := range to {
			if a != b {
				links = append(links, Link{a, b})
			}
		}
	}
	return links
}

// Between returns the links between two groups, in both directions.
func Between(a, b []Host) []Link { return append(OneWay(a, b), OneWay(b, a)...) }

// Network is the loopback network of this process. It has one fault at a time.
// Only Attach is safe for concurrent use.
type Network struct {
	queue *delayQueue

	mu    sync.Mutex
	ports map[Host][]int
	marks map[Host]uint32 // of the connections that each host opens now
}

const (
	delayMark = 1
	// markStep separates a host's successive connection marks. Hosts are below it.
	markStep = 1 << 16
)

// Packets are dropped on input. On output, the sender would get an error and
// retry sooner than on a real network.
const ruleset = `table ip chaos {
	counter affected {}
	chain identify { type filter hook output priority -160; }
	chain delays { type route hook output priority -150; }
	chain drops { type filter hook input priority 0; }
	chain stranded { type filter hook input priority 10; }
}
`

// Open sets up the network for the rest of the process's life. It fails with
// [ErrNotIsolated] unless the namespace is new.
func Open() (*Network, error) {
	if err := checkIsolated(); err != nil {
		return nil, err
	}
	queue, err := startDelayQueue()
	if err != nil {
		return nil, err
	}
	if err := errors.Join(nft(ruleset), configureRoutes()); err != nil {
		return nil, err
	}
	return &Network{queue: queue, ports: make(map[Host][]int), marks: make(map[Host]uint32)}, nil
}

// Attach makes cmd run as a host that listens on ports. A host keeps its ports.
func (n *Network) Attach(cmd *exec.Cmd, host Host, ports ...int) error {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	if cmd.SysProcAttr.Credential == nil {
		cmd.SysProcAttr.Credential = &syscall.Credential{}
	}
	cmd.SysProcAttr.Credential.Gid = uint32(host)
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, known := n.ports[host]; known {
		return nil
	}
	n.ports[host] = ports
	return nft(n.setMark(host, uint32(host)))
}

// setMark returns a rule that marks a host's new connections. It overrides earlier ones.
func (n *Network) setMark(host Host, mark uint32) string {
	n.marks[host] = mark
	return fmt.Sprintf("add rule ip chaos identify ct state new meta skgid %d ct mark set %d\n", host, mark)
}

// Strand drops all packets of the connections that hosts have opened, as a firewall
// does that has lost its state. New connections work. Heal does not revive the old ones.
func (n *Network) Strand(hosts []Host) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	var script strings.Builder
	for _, host := range hosts {
		old := n.marks[host]
		fmt.Fprintf(&script, "add rule ip chaos drops ct mark %d counter name affected\n", old)
		fmt.Fprintf(&script, "add rule ip chaos stranded ct mark %d drop\n", old)
		script.WriteString(n.setMark(host, old+markStep))
	}
	return nft(script.String())
}

// Cut drops all packets on links.
func (n *Network) Cut(links []Link) error {
	return n.addRules("drops", links, "counter name affected drop")
}

// Lose drops a share of the packets on links at random. percent is from 1 to 99.
func (n *Network) Lose(links []Link, percent int) error {
	return n.addRules("drops", links, fmt.Sprintf("numgen random mod 100 < %d counter name affected drop", percent))
}

// Delay delays each packet on links.
func (n *Network) Delay(links []Link, delay time.Duration) error {
	n.queue.setDelay(delay)
	return n.addRules("delays", links, divert)
}

// DelayData delays the TCP segments on links that end a write or a connection.
// Handshakes and acknowledgements pass, as they do if only the sending program is slow.
func (n *Network) DelayData(links []Link, delay time.Duration) error {
	n.queue.setDelay(delay)
	return n.addRules("delays", links, "tcp flags & (psh | fin) != 0 "+divert)
}

// Refuse resets each attempt to connect along links. Open connections work.
func (n *Network) Refuse(links []Link) error {
	return n.addRules("drops", links, "tcp flags & (syn | ack) == syn counter name affected reject with tcp reset")
}

// Stall holds the packets of open connections on links, and delivers them at
// Heal. New TCP connections work, so a retry can overtake the first request.
func (n *Network) Stall(links []Link) error {
	n.queue.stall()
	return n.addRules("delays", links, divert)
}

// divert is the action that sends a packet to the delay queue.
var divert = fmt.Sprint("counter name affected meta mark set ", delayMark)

// Heal ends the fault, and returns the number of packets that it affected.
func (n *Network) Heal() (packets int, err error) {
	if err := nft("flush chain ip chaos drops\nflush chain ip chaos delays\n"); err != nil {
		return 0, err
	}
	n.queue.release()
	out, err := runScript("", "nft", "--json", "reset counter ip chaos affected")
	if err != nil {
		return 0, err
	}
	var listing struct {
		Nftables []struct{ Counter struct{ Packets int } }
	}
	err = json.Unmarshal(out, &listing)
	for _, object := range listing.Nftables {
		packets += object.Counter.Packets
	}
	return packets, err
}

func (n *Network) addRules(chain string, links []Link, action string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	var script strings.Builder
	add := func(direction, portField string, caller, listener Host) {
		for _, port := range n.ports[listener] {
			fmt.Fprintf(&script, "add rule ip chaos %s ct mark %d ct direction %s th %s %d %s\n",
				chain, n.marks[caller], direction, portField, port, action)
		}
	}
	for _, link := range links {
		add("original", "dport", link.From, link.To)
		add("reply", "sport", link.To, link.From)
	}
	return nft(script.String())
}

func nft(script string) error {
	_, err := runScript(script, "nft", "-f", "-")
	return err
}
