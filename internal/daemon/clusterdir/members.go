package clusterdir

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
)

// identitySettings never change while a node exists.
func (c *Cluster) identitySettings(n Node) entries {
	dataDir := "raft"
	if n.isLoopback() || slices.ContainsFunc(c.Nodes, func(other Node) bool { return other != n && n.sharesPorts(other) }) {
		dataDir += "-" + n.Name // they may share a state directory
	}
	return entries{scalarEntry("data-dir", dataDir), scalarEntry("name", n.Name)}
}

func (*Cluster) addressSettings(n Node) entries {
	return entries{
		scalarEntry("listen", hostPort(n.listenHost(), n.Port)),
		scalarEntry("peer-listen", hostPort(n.listenHost(), n.PeerPort)),
		scalarEntry("peer-advertise", n.peerAddr()),
	}
}

func (c *Cluster) peerSettings() entries {
	var peers []string
	for _, n := range c.Nodes {
		peers = append(peers, n.peerAddr())
	}
	return entries{listEntry("peers", peers)}
}

// AddNode writes the directory of a new node, given as NAME=HOST[:PORT[:PEER-PORT]],
// and adds it to the peers of the others. It copies the first node's settings and clients.
func (d Dir) AddNode(node string, lifetimes Lifetimes) (Result, error) {
	return d.update(func(e *edit) error {
		n, err := parseNode(node)
		if err != nil {
			return err
		}
		existing := len(e.Nodes)
		e.Nodes = append(e.Nodes, n)
		e.assignPorts()
		if err := cmp.Or(e.check(), e.writeManifest(e.replace), e.updateConfigs(e.Nodes[:existing], nil)); err != nil {
			return err
		}
		n, model := e.Nodes[existing], e.Nodes[0].Name
		if entries, _ := os.ReadDir(d.path(n.Name)); len(entries) > 0 {
			return invalidf("%s is not empty, and may have the data of an earlier node; move it away", d.path(n.Name))
		}
		ca, caErr := e.signer()
		config, configErr := e.edited(filepath.Join(model, configFile), slices.Concat(e.identitySettings(n), e.addressSettings(n), e.peerSettings()))
		bundle, bundleErr := e.read(model, bundleFile)
		clients, clientsErr := e.read(model, clientsFile)
		if err := cmp.Or(caErr, configErr, bundleErr, clientsErr); err != nil {
			return err
		}
		return e.createNode(n, ca, lifetimes, config, bundle, clients)
	})
}

// MoveNodes changes the addresses of nodes, given as NAME=HOST[:PORT[:PEER-PORT]], and
// issues their server certificates again. Without ports, a node keeps those that are free.
func (d Dir) MoveNodes(nodes []string, lifetimes Lifetimes) (Result, error) {
	return d.update(func(e *edit) error {
		moved, err := e.move(nodes)
		if err != nil {
			return err
		}
		ca, err := e.signer()
		if err := cmp.Or(e.check(), err, e.writeManifest(e.replace), e.updateConfigs(e.Nodes, moved)); err != nil {
			return err
		}
		for _, n := range e.Nodes {
			if slices.Contains(moved, n.Name) {
				err = cmp.Or(err, e.checkUses(n, serverSettings...), e.issueServer(e.replace, ca, n, lifetimes))
			}
		}
		return err
	})
}

func (c *Cluster) move(texts []string) (moved []string, err error) {
	nodes, err := parseNodes(texts)
	if err != nil {
		return nil, err
	}
	before := slices.Clone(c.Nodes)
	for _, n := range nodes {
		i, err := c.index(n.Name)
		if err != nil {
			return nil, err
		}
		if slices.Contains(moved, n.Name) {
			return nil, invalidf("node %q is given twice", n.Name)
		}
		c.Nodes[i], moved = n, append(moved, n.Name)
	}
	for i, old := range before {
		if n := &c.Nodes[i]; n.Port == 0 && c.users(*n, old.Port)+c.users(*n, old.PeerPort) == 0 {
			n.Port, n.PeerPort = old.Port, old.PeerPort
		}
	}
	c.assignPorts()
	return moved, nil
}

// RemoveNode takes a node off the peers of the others, and moves its files to the
// backup. It leaves the node's data alone.
func (d Dir) RemoveNode(name string) (Result, error) {
	return d.update(func(e *edit) error {
		i, err := e.index(name)
		if err != nil {
			return err
		}
		e.Nodes = slices.Delete(e.Nodes, i, i+1)
		for _, file := range nodeFiles {
			if exists(d.path(name, file)) {
				e.remove(filepath.Join(name, file))
			}
		}
		e.warnOfSize()
		return cmp.Or(e.check(), e.writeManifest(e.replace), e.updateConfigs(e.Nodes, nil))
	})
}

var nodeFiles = []string{configFile, bundleFile, clientsFile, "peer.crt", "peer.key", "server.crt", "server.key"}

// updateConfigs writes the current peers, and the addresses of moved nodes.
func (e *edit) updateConfigs(nodes []Node, moved []string) error {
	for _, n := range nodes {
		settings := e.peerSettings()
		if slices.Contains(moved, n.Name) {
			settings = append(e.addressSettings(n), settings...)
		}
		name := filepath.Join(n.Name, configFile)
		config, err := e.edited(name, settings)
		if err != nil {
			return err
		}
		e.replace(name, config)
	}
	return nil
}

// edited returns a YAML file with other values for some keys.
func (e *edit) edited(name string, changes entries) ([]byte, error) {
	data, err := e.read(name)
	if err != nil {
		return nil, err
	}
	for _, change := range changes {
		if data, err = setEntry(data, change); err != nil {
			return nil, invalidf("%s: %w", e.dir.path(name), err)
		}
	}
	return data, nil
}
