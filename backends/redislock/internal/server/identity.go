package server

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock/internal/group"
	"github.com/go-dlm/dlm/internal/redisclient"
)

// Identify implements [group.Server]. Each of its commands but INFO may be denied.
func (g *Group) Identify(ctx context.Context, replID string) (group.Identity, bool, error) {
	node := g.conn.Single
	if g.conn.Cluster != nil {
		var err error
		if node, err = g.conn.Cluster.MasterForKey(ctx, g.key); err != nil {
			return group.Identity{}, false, Classify(err)
		}
	}
	replies, err := g.conn.describe(ctx, node)
	if err != nil {
		return group.Identity{}, false, err
	}
	if replies.info["master_replid"] != replID {
		return group.Identity{}, false, nil
	}
	id := group.Identity{Ages: replies.ages(), Nodes: replies.nodes()}
	host, port := replies.localAddr()
	host = cmp.Or(replies.announced("ip"), host)
	if host == "" {
		host, err = dialedHost(ctx, node)
	}
	id.Addr = net.JoinHostPort(host, cmp.Or(replies.announced("port"), port))
	return id, true, err
}

// description holds what a server says about itself. A denied command leaves its field empty.
type description struct {
	info Info
	// replicas has the fields of CLIENT LIST for each replication connection.
	replicas []map[string]string
	// config is the reply of CONFIG GET, and clusterNodes that of CLUSTER NODES.
	config       any
	clusterNodes string
}

// describe uses one pipeline, because another connection may lead to another server.
func (c *Conn) describe(ctx context.Context, node *redis.Client) (description, error) {
	defer c.watchStall()()
	pipe, patience, _ := c.pipelineFor(ctx, []*request{{Call: &Call{Renewal: true}, target: target{node: node}}}, c.Cluster != nil)
	return await(ctx, func() (description, error) {
		info := redis.NewCmd(ctx, "info")
		_ = pipe.Process(ctx, redisclient.Once(info, patience)) // only queues the command
		clients := pipe.Do(ctx, "client", "list", "type", "slave")
		config, nodes := pipe.Do(ctx, "config", "get", "replica-announce-*"), pipe.Do(ctx, "cluster", "nodes")
		err := execute(ctx, pipe)
		if _, refused := ErrorText(err); err != nil && (!refused || info.Val() == nil) {
			return description{}, Classify(err)
		}
		d := description{info: ParseInfo(fmt.Sprint(info.Val())), config: config.Val()}
		d.clusterNodes, _ = nodes.Text()
		list, _ := clients.Text()
		for line := range strings.Lines(list) {
			fields := map[string]string{}
			for pair := range strings.FieldsSeq(line) {
				name, value, _ := strings.Cut(pair, "=")
				fields[name] = value
			}
			d.replicas = append(d.replicas, fields)
		}
		return d, nil
	})
}

// ages subtracts a second, because the server rounds both ends of an age.
func (d description) ages() (ages []time.Duration) {
	for _, replica := range d.replicas {
		seconds, _ := strconv.Atoi(replica["age"]) // an unknown age is 0
		ages = append(ages, time.Duration(max(seconds-1, 0))*time.Second)
	}
	return ages
}

// localAddr returns the address at which replicas reach the server. The host may be unknown.
func (d description) localAddr() (host, port string) {
	for _, replica := range d.replicas {
		host, port, _ = net.SplitHostPort(replica["laddr"])
		if !net.ParseIP(host).IsLoopback() {
			break
		}
	}
	return host, cmp.Or(port, d.info["tcp_port"])
}

// announced returns the setting replica-announce-ip or replica-announce-port, or "".
func (d description) announced(what string) string {
	var value any
	switch reply := d.config.(type) {
	case map[any]any:
		value = reply["replica-announce-"+what]
	case []any:
		if i := slices.Index(reply, any("replica-announce-"+what)); i >= 0 && i+1 < len(reply) {
			value = reply[i+1]
		}
	}
	if text, _ := value.(string); text != "0" {
		return text
	}
	return ""
}

// nodes maps the addresses of a cluster's nodes to their IDs. It is nil outside a cluster.
func (d description) nodes() map[string]string {
	if d.info["cluster_enabled"] != "1" {
		return nil
	}
	nodes := map[string]string{}
	for line := range strings.Lines(d.clusterNodes) {
		fields := strings.Fields(line) // ID, IP:PORT@BUS, flags
		if len(fields) < 3 || contains(fields[2], "noaddr", "handshake") {
			continue
		}
		endpoint, _, _ := strings.Cut(fields[1], "@")
		colon := strings.LastIndex(endpoint, ":")
		if colon <= 0 {
			continue
		}
		// A failed node keeps its last address, which another node may have by now.
		if addr := net.JoinHostPort(endpoint[:colon], endpoint[colon+1:]); nodes[addr] == "" || !contains(fields[2], "fail") {
			nodes[addr] = fields[0]
		}
	}
	return nodes
}

// dialedHost returns the IP address at which the client reaches a server.
func dialedHost(ctx context.Context, node *redis.Client) (string, error) {
	unknown := Permanent(ProblemPermission, nil, "a safe failover needs the primary's address; allow +client|list, or set replica-announce-ip and allow +config|get")
	if node == nil {
		return "", unknown
	}
	o := node.Options()
	conn, err := o.Dialer(ctx, o.Network, o.Addr)
	if err != nil {
		return "", Classify(err)
	}
	defer conn.Close()
	addr, ok := conn.RemoteAddr().(*net.TCPAddr)
	if !ok {
		return "", unknown
	}
	return addr.IP.String(), nil
}
